//! Parses and executes the commands of a golden script.

use bytes::Bytes;
use quorate_raft::config::Config;
use quorate_raft::membership::Change;
use quorate_raft::ready::Input;
use quorate_raft::types::{EntryId, NodeId};

use super::cluster::Cluster;
use super::wire::{Action, Filter};
use quorate_sim::node::WALL_START_MS;

/// Executes one line of a golden script.
///
/// # Errors
/// When the line is invalid, an expectation fails, or a rule was broken.
pub(super) fn execute(cluster: &mut Cluster, line: &str) -> Result<(), String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (command, rest) = words.split_first().ok_or("an empty line")?;
    match (*command, rest) {
        ("cluster", [count, options @ ..]) => start(cluster, count, options),
        ("campaign", [name]) => cluster.turn(node(name)?, vec![Input::Campaign]),
        ("elect", [name]) => {
            cluster.turn(node(name)?, vec![Input::Campaign])?;
            cluster.settle()
        }
        ("propose", [name, command @ ..]) => propose(cluster, node(name)?, vec![command.join(" ")]),
        ("burst", [name, count, command]) => {
            let commands: Vec<String> =
                (1..=number(count)?).map(|place| format!("{command}{place}")).collect();
            propose(cluster, node(name)?, commands)
        }
        ("read", [name]) => {
            let ticket = cluster.next_ticket();
            cluster.turn(node(name)?, vec![Input::ReadIndex { ticket }])
        }
        ("join" | "add" | "learner" | "promote" | "remove" | "replace" | "transfer", words) => {
            admin(cluster, command, words)
        }
        ("tick", [who]) => tick(cluster, who, 1),
        ("tick", [who, count]) => tick(cluster, who, number(count)?),
        ("clock", [who, ms]) => pass_time(cluster, who, number(ms)?),
        ("run", [count]) => {
            for _ in 0..number(count)? {
                tick(cluster, "all", 1)?;
                cluster.settle()?;
            }
            Ok(())
        }
        ("settle", []) => cluster.settle(),
        ("deliver", words) => cluster.deliver(&filter(words)?),
        ("cut" | "heal", words) => cut(cluster, command, words),
        ("drop", words) => add_rule(cluster, words, Action::Drop),
        ("hold", words) => add_rule(cluster, words, Action::Hold),
        ("copy", words) => add_rule(cluster, words, Action::Copy),
        ("duplicate", words) => add_rule(cluster, words, Action::Duplicate),
        ("pass" | "lose", []) | ("release", _) => {
            match *command {
                "pass" => cluster.wire.pass(),
                "lose" => cluster.wire.lose(),
                _ => cluster.wire.release(rest == ["reversed"]),
            }
            Ok(())
        }
        ("messages", words) => {
            cluster.shows_messages = words == ["on"];
            Ok(())
        }
        ("wall", [name, way, seconds]) => set_wall(cluster, node(name)?, way, number(seconds)?),
        ("time", [name]) => cluster.log_time(node(name)?),
        ("snapshot", [name]) => cluster.take_snapshot(node(name)?),
        ("fetch", [name, from]) => cluster.fetch_snapshot(node(name)?, node(from)?),
        ("damage", [name, "snapshot"]) => cluster.damage_snapshot(node(name)?),
        ("damage", [name, id]) => cluster.damage_entry(node(name)?, entry_id(id)?),
        ("undamage", [name]) => cluster.undamage(node(name)?),
        ("save-disk", [name]) => cluster.copy_disk(node(name)?),
        ("rollback", [name]) => cluster.roll_back_disk(node(name)?),
        ("refused" | "connected", [name, peer]) => {
            connect(cluster, command, node(name)?, node(peer)?)
        }
        ("detect-rollback", [name]) => cluster.turn(node(name)?, vec![Input::RollbackDetected]),
        ("expect", [name, words @ ..]) => cluster.expect(node(name)?, &words.join(" ")),
        (
            "fill" | "free" | "stall" | "write" | "fsync" | "sync" | "resume" | "crash" | "restart",
            [name],
        ) => disk(cluster, command, node(name)?),
        _ => Err("unknown command".into()),
    }
}

/// Tells `node` the result of its attempt to connect to `peer`.
fn connect(cluster: &mut Cluster, command: &str, node: NodeId, peer: NodeId) -> Result<(), String> {
    let input = if command == "refused" {
        Input::ConnectionRefused { peer }
    } else {
        Input::Accepted { by: peer }
    };
    cluster.turn(node, vec![input])
}

/// Executes the script commands for membership changes and leadership transfers.
fn admin(cluster: &mut Cluster, command: &str, words: &[&str]) -> Result<(), String> {
    match (command, words) {
        ("join", [name]) => cluster.join(node(name)?),
        ("add" | "learner" | "promote" | "remove", [name, which]) => {
            change(cluster, command, node(name)?, which)
        }
        ("replace", [name, old, new]) => {
            let new = node(new)?;
            let replaces = Some(node(old)?);
            let add = Change::Add { node: Some(new), address: new.to_string(), voter: true, replaces };
            ask(cluster, node(name)?, add)
        }
        ("transfer", [name, to @ ..]) if to.len() <= 1 => {
            let to = to.first().map(|to| node(to)).transpose()?;
            let ticket = cluster.next_ticket();
            cluster.turn(node(name)?, vec![Input::Transfer { ticket, to }])
        }
        _ => {
            Err("join M, add N M, learner N M, promote N M, remove N M, replace N OLD NEW, transfer N [M]"
                .into())
        }
    }
}

fn change(cluster: &mut Cluster, command: &str, at: NodeId, which: &str) -> Result<(), String> {
    let which = node(which)?;
    let change = match command {
        "promote" => Change::Promote { node: which },
        "remove" => Change::Remove { node: which },
        _ => {
            let voter = command == "add";
            Change::Add { node: Some(which), address: which.to_string(), voter, replaces: None }
        }
    };
    ask(cluster, at, change)
}

fn ask(cluster: &mut Cluster, at: NodeId, change: Change) -> Result<(), String> {
    let ticket = cluster.next_ticket();
    cluster.turn(at, vec![Input::Change { ticket, change }])
}

fn start(cluster: &mut Cluster, count: &str, options: &[&str]) -> Result<(), String> {
    // By default, voters do not send missing entries to a candidate (vote catch-up). Most scripts
    // are clearer if the voter simply refuses.
    let plain = Config { vote_catch_up: false, ..Config::new(NodeId::new(1)) };
    let mut config = Config { election_timeout_ticks: 10, heartbeat_ticks: 2, ..plain };
    let mut leader = None;
    let mut drift = None;
    let mut startup_grace = 0;
    for option in options {
        let (name, value) = option.split_once('=').ok_or("expected name=value")?;
        let value = number(value)?;
        let size = usize::try_from(value).map_err(|error| error.to_string())?;
        match name {
            "leader" => leader = NodeId::checked(value),
            "election" => config.election_timeout_ticks = value,
            "heartbeat" => config.heartbeat_ticks = value,
            "append-bytes" => config.max_append_bytes = size,
            "inflight" => config.max_inflight_appends = size,
            "window-bytes" => config.max_window_bytes = size,
            "uncommitted-bytes" => config.max_uncommitted_bytes = size,
            "reads" => config.max_reads_len = size,
            "drift" => drift = Some(value),
            "startup-grace" => startup_grace = value,
            "without" => cluster.without_lease = NodeId::checked(value),
            "catch-up" => config.vote_catch_up = value == 1,
            "segment-bytes" => cluster.segment_bytes = value,
            // The option name ends with a node id. For example, `priority2=0` gives node 2 the
            // priority 0.
            name if name.starts_with("priority") => {
                let priority = u8::try_from(value).map_err(|error| error.to_string())?;
                cluster.priorities.insert(node(&name["priority".len()..])?, priority);
            }
            _ => return Err(format!("unknown option {name}")),
        }
    }
    if let Some(drift) = drift {
        config = config.clone().with_lease(config.election_timeout_ticks * TICK_US, drift);
    }
    cluster.start(number(count)?, &config)?;
    if let Some(leader) = leader {
        for node in cluster.nodes() {
            // With leases, a node does not vote right after its start, because an earlier lease
            // promise may still be valid. Let that time pass.
            cluster.pass_time(node, config.election_timeout_ticks * TICK_US)?;
        }
        cluster.turn(leader, vec![Input::Campaign])?;
        cluster.settle()?;
        // Run two heartbeat intervals, so that all nodes learn the commit index.
        for _ in 0..2 * config.heartbeat_ticks {
            tick(cluster, "all", 1)?;
            cluster.settle()?;
        }
        cluster.forget_notes();
    }
    cluster.set_startup_grace(startup_grace);
    Ok(())
}

/// Proposes all `commands` to `node` in one turn, so that they share one log write and one message
/// to each peer.
fn propose(cluster: &mut Cluster, node: NodeId, commands: Vec<String>) -> Result<(), String> {
    let timestamp_ms = cluster.wall_ms(node)?;
    let inputs = commands.into_iter().map(|command| {
        let ticket = cluster.next_ticket();
        Input::Propose { ticket, command: Bytes::from(command), timestamp_ms }
    });
    let inputs = inputs.collect();
    cluster.turn(node, inputs)
}

/// Sets a node's wall clock `seconds` ahead of or behind the true time.
fn set_wall(cluster: &mut Cluster, node: NodeId, way: &str, seconds: u64) -> Result<(), String> {
    let by_ms = seconds.saturating_mul(1000);
    match way {
        "ahead" => cluster.set_wall(node, WALL_START_MS.saturating_add(by_ms)),
        "behind" => cluster.set_wall(node, WALL_START_MS.saturating_sub(by_ms)),
        _ => Err("wall N ahead|behind SECONDS".into()),
    }
}

fn tick(cluster: &mut Cluster, who: &str, count: u64) -> Result<(), String> {
    let nodes = if who == "all" { cluster.running() } else { vec![node(who)?] };
    for _ in 0..count {
        for node in &nodes {
            cluster.pass_time(*node, TICK_US)?;
            let wall_ms = cluster.wall_ms(*node)?;
            cluster.turn(*node, vec![Input::Tick { elapsed: 1, wall_ms }])?;
        }
    }
    Ok(())
}

/// The monotonic clock of a node moves on, and no node gets an input.
fn pass_time(cluster: &mut Cluster, who: &str, ms: u64) -> Result<(), String> {
    let nodes = if who == "all" { cluster.nodes() } else { vec![node(who)?] };
    nodes.into_iter().try_for_each(|node| cluster.pass_time(node, ms * 1_000))
}

fn cut(cluster: &mut Cluster, command: &str, words: &[&str]) -> Result<(), String> {
    match (command, words) {
        ("heal", []) => cluster.network.heal(),
        ("heal", [link_name]) => {
            let (from, to) = link(link_name)?;
            cluster.network.join(from, to);
        }
        ("cut", [name]) if name.contains('>') => {
            let (from, to) = link(name)?;
            cluster.network.cut(from, to);
        }
        ("cut", [name]) => {
            let alone = node(name)?;
            let others: Vec<NodeId> =
                cluster.nodes().into_iter().filter(|other| *other != alone).collect();
            cluster.network.partition(&[alone], &others);
        }
        ("cut", [one, other]) => cluster.network.partition(&[node(one)?], &[node(other)?]),
        _ => return Err("cut N, cut N M, cut N>M, heal, heal N>M".into()),
    }
    Ok(())
}

fn disk(cluster: &mut Cluster, command: &str, node: NodeId) -> Result<(), String> {
    match command {
        "fill" => cluster.set_full(node, true),
        "free" => cluster.set_full(node, false),
        "stall" => cluster.stall(node),
        "write" => cluster.write(node),
        "fsync" => cluster.fsync(node),
        "sync" => {
            cluster.write(node)?;
            cluster.fsync(node)
        }
        "resume" => cluster.resume(node),
        "crash" => cluster.crash(node),
        _ => cluster.restart(node),
    }
}

fn add_rule(cluster: &mut Cluster, words: &[&str], action: Action) -> Result<(), String> {
    let filter = filter(words)?;
    cluster.wire.add_rule(filter, action);
    Ok(())
}

fn filter(words: &[&str]) -> Result<Filter, String> {
    match words {
        [] => Ok(Filter { kind: "any".into(), link: None }),
        [name] if name.contains('>') => Ok(Filter { kind: "any".into(), link: Some(link(name)?) }),
        [kind] => Ok(Filter { kind: (*kind).into(), link: None }),
        [kind, name] => Ok(Filter { kind: (*kind).into(), link: Some(link(name)?) }),
        _ => Err("expected [KIND] [LINK]".into()),
    }
}

fn link(name: &str) -> Result<(NodeId, NodeId), String> {
    let (from, to) = name.split_once('>').ok_or("expected a link such as 1>2")?;
    Ok((node(from)?, node(to)?))
}

fn node(name: &str) -> Result<NodeId, String> {
    NodeId::checked(number(name)?).ok_or_else(|| "nodes are numbered from 1".into())
}

fn entry_id(word: &str) -> Result<EntryId, String> {
    let (term, index) = word.split_once(':').ok_or("expected TERM:INDEX")?;
    Ok(EntryId::new(number(term)?, number(index)?))
}

fn number(word: &str) -> Result<u64, String> {
    word.parse().map_err(|_| format!("{word} is not a number"))
}

/// By how much the monotonic clock of a node moves with each of its ticks.
const TICK_US: u64 = 10_000;
