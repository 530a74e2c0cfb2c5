//! The syntax of endpoints, and the choice of the next one.

use std::time::Duration;

use quorate_client::{BreakerPolicy, Endpoint, Endpoints};

#[test]
fn endpoints_are_read_with_and_without_scheme_and_port() {
    let table = [
        ("http://127.0.0.1:7480", "127.0.0.1:7480"),
        ("127.0.0.1:9", "127.0.0.1:9"),
        ("node-1.example", "node-1.example:7480"),
        ("http://node-1.example/", "node-1.example:7480"),
        ("[::1]:80", "[::1]:80"),
        ("[::1]", "[::1]:7480"),
    ];
    for (text, authority) in table {
        assert_eq!(
            Endpoint::parse(text).map(|endpoint| endpoint.authority().to_owned()).ok(),
            Some(authority.to_owned())
        );
    }
}

#[test]
fn what_is_no_endpoint_is_refused_with_the_reason() {
    let table = [
        ("", "the host is missing"),
        ("ftp://a", "only http://"),
        ("a:70000", "not a port"),
        ("a:x", "not a port"),
        ("http://a/path", "`/path` is not part"),
        ("user@a", "`@a` is not part"),
    ];
    for (text, reason) in table {
        let error = Endpoint::parse(text).expect_err(text).to_string();
        assert!(error.contains(reason), "{text}: {error}");
    }
    assert!(Endpoint::parse_list(" , ").is_err(), "an empty list is an error");
}

/// Runs a test script on the endpoints `a`, `b` and `c`. One failure opens an endpoint's circuit breaker.
/// The step `a` asserts that `a` is chosen next, and `-` that none is. `fail:a`, `prefer:a` and `refuse:a` call the matching method for `a`.
fn check(script: &str) {
    let policy = BreakerPolicy {
        max_failures: 1,
        base_open_time: Duration::from_secs(1),
        max_open_time: Duration::from_secs(1),
    };
    let list = Endpoint::parse_list("a:1,b:1,c:1").expect("three endpoints");
    let mut endpoints = Endpoints::new(list, &policy).expect("not empty");
    let position = |name: &str| ["a", "b", "c"].iter().position(|known| *known == name).expect("a, b or c");
    for step in script.split_whitespace() {
        match step.split_once(':') {
            None => {
                let chosen = endpoints.choose(Duration::ZERO, &[]);
                let name = chosen.map_or("-", |at| ["a", "b", "c"][at]);
                assert_eq!(name, step, "in {script}");
            }
            Some(("fail", name)) => endpoints.on_failure(position(name), Duration::ZERO),
            Some(("refuse", name)) => endpoints.on_refusal(position(name)),
            Some(("prefer", name)) => endpoints.prefer(&format!("{name}:1")),
            Some(_) => panic!("unknown step {step}"),
        }
    }
}

#[test]
fn without_a_preference_they_are_asked_in_turn() {
    check("a b c a");
}

#[test]
fn a_dead_endpoint_is_passed_over() {
    check("fail:b a c a fail:a c c fail:c -");
}

#[test]
fn the_preferred_endpoint_is_asked_until_it_fails_or_refuses() {
    check("prefer:b b b fail:b a c a prefer:c c refuse:c c a");
}

#[test]
fn only_an_endpoint_of_the_list_is_preferred() {
    check("prefer:x a b c");
}
