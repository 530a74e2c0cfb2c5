//! Child processes that are controlled through stdin and stdout, and their resource usage.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use anyhow::{Context, Result};

/// A child process that responds to each line with a line. Killed on drop.
pub(crate) struct Process {
    child: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl Process {
    pub(crate) fn start(command: &mut Command) -> Result<Process> {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("starting {}", command.get_program().display()))?;
        let stdin = child.stdin.take().context("a piped stdin")?;
        let stdout = BufReader::new(child.stdout.take().context("a piped stdout")?);
        Ok(Process { child, stdin, stdout })
    }

    pub(crate) fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        let len = self.stdout.read_line(&mut line)?;
        anyhow::ensure!(len > 0, "a child process exited: see its output above");
        Ok(line.trim().to_string())
    }

    /// Sends a line and returns the response.
    pub(crate) fn request(&mut self, line: &str) -> Result<String> {
        writeln!(self.stdin, "{line}")?;
        self.line()
    }

    /// Returns the user and system CPU time so far, in microseconds.
    pub(crate) fn cpu_us(&self) -> Result<u64> {
        cpu_us(self.child.id())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a memory figure of a process in KiB, from `status` in proc(5).
pub(crate) fn status_kib(pid: u32, name: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let line = line.with_context(|| format!("{name} in a process's status"))?;
    line.trim().trim_end_matches("kB").trim().parse().context("a number of KiB")
}

/// Returns the user and system CPU time of a process in microseconds.
pub(crate) fn cpu_us(pid: u32) -> Result<u64> {
    Ok(stat(pid)?.own_us)
}

/// Returns the CPU time of a process and all its descendants, running or ended, in microseconds.
pub(crate) fn tree_cpu_us(root: u32) -> Result<u64> {
    let pids =
        std::fs::read_dir("/proc")?.filter_map(|e| e.ok()?.file_name().to_str()?.parse().ok());
    let processes: Vec<(u32, Stat)> = pids.filter_map(|pid| Some((pid, stat(pid).ok()?))).collect();
    let mut total_us = 0;
    let mut open = vec![root];
    while let Some(next) = open.pop() {
        for (pid, stat) in &processes {
            if *pid == next {
                total_us += stat.own_us + stat.ended_children_us;
            } else if stat.parent == next {
                open.push(*pid);
            }
        }
    }
    Ok(total_us)
}

/// A thread of a process, and the resources that it has used.
pub(crate) struct Thread {
    pub(crate) id: u32,
    pub(crate) name: String,
    pub(crate) cpu_us: u64,
    /// The voluntary context switches. Unlike times, they can be compared on a busy host.
    pub(crate) wake_ups: u64,
}

/// Returns the threads that a process has now.
pub(crate) fn threads(pid: u32) -> Result<Vec<Thread>> {
    // A thread may end while it is being read.
    let read = |entry: std::fs::DirEntry| {
        let file = |name| std::fs::read_to_string(entry.path().join(name)).ok();
        let cpu_ns: u64 = file("schedstat")?.split(' ').next()?.parse().ok()?;
        let id = entry.file_name().to_str()?.parse().ok()?;
        let status = file("status")?;
        let wake_ups = status.lines().find_map(|it| it.strip_prefix("voluntary_ctxt_switches:"));
        let wake_ups = wake_ups?.trim().parse().ok()?;
        Some(Thread { id, name: file("comm")?.trim().to_owned(), cpu_us: cpu_ns / 1000, wake_ups })
    };
    Ok(std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten().filter_map(read).collect())
}

/// Fields 4 and 14 to 17 of `stat` in proc(5).
struct Stat {
    parent: u32,
    own_us: u64,
    ended_children_us: u64,
}

fn stat(pid: u32) -> Result<Stat> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields: Vec<&str> =
        stat.rsplit_once(')').context("a process name")?.1.split_whitespace().collect();
    let micros = |at: usize| -> Result<u64> {
        let ticks = fields[at].parse::<u64>()? + fields[at + 1].parse::<u64>()?;
        Ok(ticks * 1_000_000 / TICKS_PER_SECOND)
    };
    Ok(Stat { parent: fields[1].parse()?, own_us: micros(11)?, ended_children_us: micros(13)? })
}

/// `USER_HZ`, which is 100 on every Linux that Rust supports.
const TICKS_PER_SECOND: u64 = 100;
