//! Kills three real processes directly before and after the commits of their databases.
//!
//! The test starts its own binary for each node. The nodes report their progress on standard output.

use std::io::{self, BufRead, BufReader};
use std::net::TcpListener;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

use quorate::{
    BoxError, Config, Context, Database, Json, Node, NodeId, Proposal, RequestId, Snapshot,
    StateMachine,
};
use serde::{Deserialize, Serialize};
use sqlite::{Bank, Payment, Reply};

use crate::deposit;

const NODE_VARIABLE: &str = "SQLITE_TEST_NODE";
const REPORT: &str = "report: ";
/// The test creates this file to let the nodes commit.
const COMMIT_FILE: &str = "commit";
/// How many cents each node pays into its own account in one life, one by one.
const DEPOSITS: u32 = 5;
/// A node gives up after this long, so that it neither hangs the test nor outlives it.
const LIFETIME: Duration = Duration::from_secs(120);

#[derive(Copy, Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Kill {
    BeforeCommit,
    AfterCommit,
}

#[derive(Serialize, Deserialize)]
struct Plan {
    id: u64,
    peers: Vec<String>,
    kill: Kill,
}

#[test]
fn all_nodes_are_killed_directly_before_and_after_a_commit() -> Result<(), BoxError> {
    use Kill::{AfterCommit, BeforeCommit};

    if let Ok(plan) = env::var(NODE_VARIABLE) {
        return run_node(serde_json::from_str(&plan)?);
    }
    let dir = tempfile::tempdir()?;
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let peers: Vec<_> = listeners.iter().map(|it| it.local_addr().unwrap().to_string()).collect();
    let mut acknowledged = 0;
    let mut committed = 0;
    for kill in [BeforeCommit, AfterCommit, BeforeCommit, AfterCommit, AfterCommit] {
        let mut nodes = Vec::new();
        for (id, listener) in (1..).zip(&listeners) {
            let plan = Plan { id, peers: peers.clone(), kill };
            nodes.push(Process::start(dir.path(), &plan, listener)?);
        }
        let mut expect = |report: &str| {
            for node in &mut nodes {
                assert_eq!(node.next_report(), report, "in the life that ends {kill:?}");
            }
        };
        // A node that had given up its database, and applied its whole log again, would report 0.
        expect(&format!("{committed} from the database, {acknowledged} with the log"));
        acknowledged += DEPOSITS;
        expect(&format!("{acknowledged} after the deposits"));
        fs::write(dir.path().join(COMMIT_FILE), "")?;
        expect(&format!("halted {kill:?}"));
        drop(nodes);
        fs::remove_file(dir.path().join(COMMIT_FILE))?;
        if kill == AfterCommit {
            committed = acknowledged;
        }
    }
    Ok(())
}

/// A node, which gets `SIGKILL` when this is dropped.
struct Process {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Process {
    fn start(dir: &Path, plan: &Plan, listener: &TcpListener) -> io::Result<Process> {
        let mut child = Command::new(env::current_exe()?)
            .args(["kills::all_nodes_are_killed", "--nocapture"])
            .env(NODE_VARIABLE, serde_json::to_string(plan)?)
            .current_dir(dir)
            // The node inherits its socket, so no other process can bind the port during a restart.
            .stdin(OwnedFd::from(listener.try_clone()?))
            .stdout(Stdio::piped())
            .spawn()?;
        let output = BufReader::new(child.stdout.take().expect("the output is piped"));
        Ok(Process { child, output })
    }

    fn next_report(&mut self) -> String {
        let mut lines = (&mut self.output).lines().map_while(Result::ok);
        let report = lines.find_map(|line| Some(line.split_once(REPORT)?.1.to_owned()));
        report.expect("the node runs until it is killed")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.kill().expect("a child can be killed");
        self.child.wait().expect("a child can be waited for");
    }
}

#[tokio::main]
async fn run_node(plan: Plan) -> Result<(), BoxError> {
    thread::spawn(|| {
        thread::sleep(LIFETIME);
        std::process::exit(1);
    });
    let Plan { id, peers, kill } = plan;
    let account = format!("n{id}");
    let mut config = Config::default();
    config.proposal_timeout = Duration::from_secs(30);
    config.read_timeout = Duration::from_secs(30);
    let node = Node::builder(&account)
        .id(NodeId::new(id))
        .peers((1..).map(NodeId::new).zip(peers))
        .listener(io::stdin().as_fd().try_clone_to_owned()?.into())
        .config(config)
        .start(Halting { bank: Bank::default(), account: account.clone(), opened_with: 0, kill })
        .await?;
    node.ready().await?;
    let (opened_with, balance) = node.read(|it| (it.opened_with, it.balance())).await?;
    println!("{REPORT}{opened_with} from the database, {balance} with the log");

    // The deposits of the earlier lives are sent again, and their keys must keep them from counting.
    for number in 0..balance + i64::from(DEPOSITS) {
        let key = RequestId::Key(format!("{account}/{number}").into());
        node.propose_with(Proposal::new(deposit(&account, 1)).with_request_id(key)).await?;
    }
    println!("{REPORT}{} after the deposits", node.read(Halting::balance).await?);

    while !fs::exists(COMMIT_FILE)? {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // A backup makes the node commit immediately.
    node.backup().await?;
    Err("the node has got past its commit".into())
}

/// A bank that halts at its first commit, and waits to be killed.
struct Halting {
    bank: Bank,
    account: String,
    /// The balance of `account` when the database was last opened.
    opened_with: i64,
    kill: Kill,
}

impl Halting {
    fn balance(&self) -> i64 {
        self.bank.balance(&self.account)
    }
}

impl Database for Halting {
    fn open(&mut self, directory: &Path) -> io::Result<Option<Vec<u8>>> {
        let record = self.bank.open(directory)?;
        self.opened_with = self.balance();
        Ok(record)
    }

    fn commit(&mut self, record: &[u8]) -> io::Result<()> {
        if self.kill == Kill::AfterCommit {
            self.bank.commit(record)?;
        }
        println!("{REPORT}halted {:?}", self.kill);
        loop {
            thread::park();
        }
    }
}

impl StateMachine for Halting {
    type Command = Json<Payment>;
    type Reply = Json<Reply>;

    fn apply(&mut self, context: &Context, payment: Json<Payment>) -> Json<Reply> {
        self.bank.apply(context, payment)
    }

    fn snapshot(&self, level: u16) -> Snapshot {
        self.bank.snapshot(level)
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.bank.restore(source)
    }

    fn database(&mut self) -> Option<&mut dyn Database> {
        Some(self)
    }
}
