//! Golden scripts: protocol scenarios as text files, each followed by its expected output. Bare Raft cores run over the real log and
//! the simulated disk and network. Only the script's commands cause events.
//!
//! A script is a head comment (the purpose and the source), one command on each line, a line `---`, and the
//! output. Links are written `1>2`; kinds of messages as in [`wire::kind`].
//!
//! | command | what it does |
//! |---|---|
//! | `cluster N [leader=K] [election=T] [heartbeat=T] [append-bytes=B] [inflight=C] [window-bytes=B] [drift=P] [without=M] [greeting=T]` | starts N nodes; K is elected; with a bound on clock drift of P percent they have leases, all but M; after a restart they wait for T ticks before they vote |
//! | `campaign N` / `elect N` | N stands for election; `elect` also delivers until no message is in flight |
//! | `propose N text` / `burst N COUNT text` / `read N` | a command, COUNT of them with numbers, a linearizable read, at N |
//! | `join M` | starts node M, which is no member and knows no other node |
//! | `add N M`, `learner N M`, `promote N M`, `remove N M`, `replace N OLD NEW` | N is asked for this change of the members |
//! | `transfer N [M]` | N shall hand its leadership over, to M or to a node of its choice |
//! | `tick N [T]` / `tick all [T]` | time passes at N or everywhere, nothing is delivered |
//! | `clock N MS` / `clock all MS` | the monotonic clock moves on, and no node gets an input; each tick moves it by 10 ms |
//! | `run T` | T times: one tick everywhere, then deliver until no message is in flight |
//! | `deliver [KIND] [LINK]` | messages under way now arrive (of this kind, on this link) |
//! | `settle` | delivers until no message is in flight |
//! | `cut N` / `cut N M` / `cut LINK`, `heal` | cuts a node off, a pair, one direction; restores all links |
//! | `drop`, `hold`, `copy`, `duplicate` `KIND [LINK]` | such messages are lost, kept back, kept back and delivered, delivered twice; `any` is every kind |
//! | `pass` | ends all `drop`, `hold`, `copy` and `duplicate` rules |
//! | `lose` | messages under way now are lost |
//! | `release [reversed]` | messages that were kept back arrive in their order, or the last one first |
//! | `stall N`, `write N`, `fsync N`, `sync N` | N's disk does nothing by itself; writes the waiting data, syncs it, or both |
//! | `unstall N` | N's disk works again |
//! | `fill N`, `room N` | N's disk is full; has free space again |
//! | `crash N`, `restart N` | N loses its power and all that was not synced; starts again |
//! | `wall N ahead\|behind SECONDS` | N's wall clock is wrong by so much from now on; 0 sets it right |
//! | `time N` | tells how far the time of the last entry that N has applied is from the true time |
//! | `damage N ID`, `damage N snapshot` | the disk of N, which is down, loses the bytes of this entry, or of its newest snapshot |
//! | `mend N` | the disk of N, which is down, gets the last damaged data back |
//! | `image N`, `rollback N` | a copy of N's disk is kept; it replaces the disk of N, which is down |
//! | `outdated N` | a peer tells N that it knows a newer start of it |
//! | `messages on`, `messages off` | each message that is delivered is shown |
//! | `expect N WORDS` | fails unless the words are in the status line of N |

mod cluster;
mod commands;
mod damage;
mod snapshots;
pub mod wire;

use self::cluster::Cluster;

/// Runs a script and gives it back with its output below the line `---`.
pub fn run(script: &str) -> String {
    let commands: Vec<&str> = script.lines().take_while(|line| line.trim() != "---").collect();
    let mut cluster = Cluster::default();
    let mut out = String::new();
    for line in &commands {
        out.push_str(line);
        out.push('\n');
    }
    out.push_str("---\n");
    for line in commands.iter().map(|line| line.trim()) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        out.push_str(&format!("> {line}\n"));
        let result = commands::execute(&mut cluster, line);
        out.push_str(&cluster.take_output());
        if let Err(error) = result {
            out.push_str(&format!("  FAILED: {error}\n"));
        }
    }
    out
}

/// Whether a script's output reports a broken rule, a failed expectation or an invalid command.
pub fn has_failed(output: &str) -> bool {
    output.lines().any(|line| line.trim_start().starts_with("FAILED"))
}
