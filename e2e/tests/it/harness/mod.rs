//! Tests of the test tools: the checker finds errors, and the proxies inject faults.

mod checker;
mod proxy;
