//! A virtual network that can drop packets: one network namespace for each node, one for the test, and a router between them. The sender of a dropped
//! packet gets no error, so its connection hangs, as after the failure of a switch. *Knows nothing of* the content of packets.
//!
//! A test that needs this network starts itself again with `unshare`, in new network, mount and PID namespaces. The
//! namespaces isolate tests from each other, and disappear with their last process. No kernel module is loaded, so `netem`
//! may be missing. To delay traffic, use [`crate::fault::proxy`]; to drop only some of the packets, use [`Net::narrow`].

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard};

use anyhow::{Context, Result, ensure};

/// The environment variable that is set when a test runs inside its own namespaces.
const INSIDE: &str = "E2E_INSIDE";
/// A test inside namespaces is killed with all its processes after this many seconds. `E2E_LONG` and `E2E_STATE_MB` extend the time.
const MAX_TEST_SECONDS: u64 = 900;

/// Whether the calling test runs inside or outside its own namespaces.
pub enum Place {
    /// The test runs inside its own namespaces.
    Inside,
    /// This process is outside the test's Linux namespaces. A child process has run the test inside them. The value holds the child's output and exit status.
    Outside(Output),
}

/// Runs the calling test again in a child process with its own namespaces. `test` is the full name of the test. In that
/// child process, this function only returns `Place::Inside`.
///
/// # Errors
/// If the child process cannot be started.
pub fn enclosed(test: &str) -> Result<Place> {
    if std::env::var_os(INSIDE).is_some() {
        return Ok(Place::Inside);
    }
    let mut command = unshare()?;
    command.arg(std::env::current_exe()?).args(["--exact", test, "--include-ignored", "--nocapture"]);
    // The binary is built outside the namespaces, where cargo can reach the network.
    command.env(INSIDE, "1").env(crate::BUILT, crate::quorate()?);
    Ok(Place::Outside(command.stdin(Stdio::null()).output().context("running unshare")?))
}

/// A command that runs a program in new namespaces, as root and with a timeout. The caller appends the program and its arguments.
fn unshare() -> Result<Command> {
    let mut command = Command::new("timeout");
    let asked =
        |name: &str| -> u64 { std::env::var(name).ok().and_then(|number| number.parse().ok()).unwrap_or(0) };
    let seconds = MAX_TEST_SECONDS + 60 * asked("E2E_LONG") + 3 * asked("E2E_STATE_MB");
    command.args(["-s", "KILL", &seconds.to_string(), "unshare"]);
    if std::fs::metadata("/proc/self")?.uid() != 0 {
        command.args(["--user", "--map-root-user"]);
    }
    // When `unshare` exits, the first process in the PID namespace is killed, and with it all other processes there.
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    Ok(command)
}

/// Unmounts the disks of other tests. A new mount namespace copies all mounts, and the copies would keep those disks busy.
fn let_go_of_disks() -> Result<()> {
    let temporary = std::env::temp_dir();
    for line in std::fs::read_to_string("/proc/self/mounts")?.lines() {
        let mut words = line.split(' ');
        let (source, target) = words.next().zip(words.next()).context("a line of mounts")?;
        let is_disk = source.starts_with("/dev/loop") || source == "quorate-e2e";
        if is_disk && std::path::Path::new(target).starts_with(&temporary) {
            // Ignore a failure of `umount`: the disk may already be unmounted.
            let _ = Command::new("umount").args(["-l", target]).stderr(Stdio::null()).status();
        }
    }
    Ok(())
}

/// Runs a command to its end.
fn run(command: &mut Command) -> Result<Output> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("{command:?}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {}", said.trim());
    Ok(output)
}

/// A sender or receiver of packets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Party {
    /// The test process, which also runs the clients.
    Test,
    /// A node, counted from 0.
    Node(usize),
}

impl Party {
    fn address(self) -> String {
        format!("10.0.{}.2", self.number())
    }

    /// The number of the subnet of this node or test process. Its port at the virtual router has the same number.
    fn number(self) -> usize {
        match self {
            Party::Test => 0,
            Party::Node(node) => node + 1,
        }
    }
}

/// The virtual network of a test that runs inside its own namespaces. It disappears with the namespaces.
pub struct Net {
    size: usize,
    /// The pairs of sender and receiver whose packets the router drops.
    lost: Mutex<Vec<(Party, Party)>>,
}

impl Net {
    /// Creates a virtual network in which `size` nodes and the test process can all reach each other. Call it at most once in a test.
    ///
    /// # Errors
    /// If the caller is not [`Place::Inside`], or a tool fails.
    pub fn start(size: usize) -> Result<Net> {
        ensure!(std::env::var_os(INSIDE).is_some(), "a network is made in namespaces of its own only");
        ensure!(size < 200, "each node has a subnet of its own");
        let_go_of_disks()?;
        // `ip netns` keeps the names of namespaces in `/run`. A private file system there hides them from other tests.
        run(Command::new("mount").args(["-t", "tmpfs", "quorate-e2e", "/run"]))?;
        let nodes: Vec<Party> = (0..size).map(Party::Node).collect();
        let mut made = vec!["netns add router".to_owned()];
        made.push("link add eth0 type veth peer name p0 netns router".to_owned());
        for node in nodes.iter().map(|node| node.number()) {
            made.push(format!("netns add n{node}"));
            made.push(format!("link add eth0 netns n{node} type veth peer name p{node} netns router"));
        }
        ip(None, &made)?;
        let mut ports = vec!["link set lo up".to_owned()];
        for party in nodes.iter().copied().chain([Party::Test]) {
            let (number, address) = (party.number(), party.address());
            ports.push(format!("addr add 10.0.{number}.1/24 dev p{number}"));
            ports.push(format!("link set p{number} up"));
            let own = [
                "link set lo up".to_owned(),
                format!("addr add {address}/24 dev eth0"),
                "link set eth0 up".to_owned(),
                format!("route add default via 10.0.{number}.1"),
            ];
            // The default route can be added before the router's side of the link is set up.
            let space = format!("n{number}");
            ip((party != Party::Test).then_some(space.as_str()), &own)?;
        }
        ip(Some("router"), &ports)?;
        let forward = "echo 1 > /proc/sys/net/ipv4/ip_forward";
        run(Command::new("nsenter").args(["--net=/run/netns/router", "sh", "-c", forward]))?;
        Ok(Net { size, lost: Mutex::new(Vec::new()) })
    }

    /// The addresses of a node for its peers, and for clients.
    pub fn addresses(&self, node: usize) -> (String, String) {
        let address = Party::Node(node).address();
        (format!("{address}:7481"), format!("{address}:7480"))
    }

    /// Builds a command that runs `program` in the network namespace of `node`. The command uses `nsenter`, which does not
    /// fork, so the child's process id is that of `program`.
    pub fn command(&self, node: usize, program: &std::path::Path) -> Command {
        let space = PathBuf::from("/run/netns").join(format!("n{}", Party::Node(node).number()));
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", space.display())).arg("--").arg(program);
        command
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Party, Party)>> {
        self.lost.lock().expect("no thread panics while it holds the lock")
    }

    /// From now on the router drops every packet from one party to another.
    ///
    /// # Errors
    /// If `ip` fails.
    pub fn lose(&self, from: Party, to: Party) -> Result<()> {
        let mut lost = self.lock();
        if from == to || lost.contains(&(from, to)) {
            return Ok(());
        }
        rule("add", from, to)?;
        lost.push((from, to));
        Ok(())
    }

    /// Drops all packets from `node` to the others.
    ///
    /// # Errors
    /// If `ip` fails.
    pub fn lose_from(&self, node: usize) -> Result<()> {
        (0..self.size).try_for_each(|other| self.lose(Party::Node(node), Party::Node(other)))
    }

    /// Drops all packets from the others to `node`.
    ///
    /// # Errors
    /// If `ip` fails.
    pub fn lose_to(&self, node: usize) -> Result<()> {
        (0..self.size).try_for_each(|other| self.lose(Party::Node(other), Party::Node(node)))
    }

    /// Limits all traffic to `node` to this many kilobits per second, with a queue of two packets. Packets that do not
    /// fit are lost. TCP acknowledgements are small, so they are lost less often than data.
    ///
    /// # Errors
    /// If `tc` fails.
    pub fn narrow(&self, node: usize, kilobits: u32) -> Result<()> {
        let (port, rate) = (format!("p{}", Party::Node(node).number()), format!("{kilobits}kbit"));
        let queue = ["root", "tbf", "rate", &rate, "burst", "3000", "limit", "3000"];
        run(Command::new("tc").args(["-n", "router", "qdisc", "replace", "dev", &port]).args(queue)).map(drop)
    }

    /// Limits all traffic to `node` to this many kilobits per second, with a queue of 200 ms, like a typical router.
    ///
    /// # Errors
    /// If `tc` fails.
    pub fn limit(&self, node: usize, kilobits: u32) -> Result<()> {
        let (port, rate) = (format!("p{}", Party::Node(node).number()), format!("{kilobits}kbit"));
        let queue = ["root", "tbf", "rate", &rate, "burst", "16000", "latency", "200ms"];
        run(Command::new("tc").args(["-n", "router", "qdisc", "replace", "dev", &port]).args(queue)).map(drop)
    }

    /// The number of bytes that the router has sent to `node` through its rate limit, packet headers included.
    ///
    /// # Errors
    /// If `tc` reports no such counter.
    pub fn sent_bytes(&self, node: usize) -> Result<u64> {
        self.counted(node, "Sent ", ' ')
    }

    /// The number of packets to `node` that the router's rate limit has dropped.
    ///
    /// # Errors
    /// If `tc` reports no such counter.
    pub fn dropped(&self, node: usize) -> Result<u64> {
        self.counted(node, "dropped ", ',')
    }

    /// Reads a counter of the router's queue for `node` from the output of `tc`. The arguments `before` and `behind` give the text on each side of the number.
    fn counted(&self, node: usize, before: &str, behind: char) -> Result<u64> {
        let port = format!("p{}", Party::Node(node).number());
        let mut command = Command::new("tc");
        let told = run(command.args(["-n", "router", "-s", "qdisc", "show", "dev", &port]))?;
        let told = String::from_utf8(told.stdout)?;
        let count = told.split(before).nth(1).and_then(|rest| rest.split(behind).next());
        Ok(count.with_context(|| format!("no count in: {told}"))?.parse()?)
    }

    /// Removes all rules that drop packets, and all rate limits.
    ///
    /// # Errors
    /// If `ip` fails.
    pub fn heal(&self) -> Result<()> {
        let mut lost = self.lock();
        while let Some((from, to)) = lost.pop() {
            rule("del", from, to)?;
        }
        for port in (0..=self.size).map(|number| format!("p{number}")) {
            // Remove the rate limit from this router interface. Ignore errors: `tc` fails if the interface has no limit.
            let _ = run(Command::new("tc").args(["-n", "router", "qdisc", "del", "dev", &port, "root"]));
        }
        Ok(())
    }
}

/// Adds or deletes a `blackhole` rule: the router silently drops the packets from `from` to `to`.
fn rule(verb: &str, from: Party, to: Party) -> Result<()> {
    let (from, to) = (from.address(), to.address());
    run(Command::new("ip").args(["-n", "router", "rule", verb, "from", &from, "to", &to, "blackhole"]))
        .map(drop)
}

/// Runs commands of `ip`, in the namespace with this name or in that of the test.
fn ip(space: Option<&str>, lines: &[String]) -> Result<()> {
    let mut command = Command::new("ip");
    if let Some(space) = space {
        command.args(["-n", space]);
    }
    command.args(["-batch", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().context("running ip")?;
    let mut stdin = child.stdin.take().context("its input")?;
    stdin.write_all(lines.join("\n").as_bytes())?;
    stdin.write_all(b"\n")?;
    drop(stdin);
    let output = child.wait_with_output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "ip in {space:?} of {lines:?}: {}", said.trim());
    Ok(())
}
