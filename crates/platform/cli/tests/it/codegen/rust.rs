//! The Rust output, compiled into this binary, against a real node.

#[path = "generated/empty.rs"]
mod empty;
#[path = "generated/lamp.rs"]
mod lamp;
#[path = "generated/nasty.rs"]
mod nasty;
#[path = "generated/ticket.rs"]
mod ticket;
#[path = "generated/wildcard.rs"]
mod wildcard;

use std::time::Duration;

use quorate_client::{Client, ClientConfig, ClientError, Endpoint, Task, TaskError};
use serde_json::json;
use tempfile::TempDir;
use tokio::sync::watch;

use super::{check_committed, definition, guide_block, here};
use crate::support::dev::Dev;
use crate::support::run::write;

fn start(definitions: &[&str]) -> (TempDir, Dev, Client) {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    dev.run(&[&["apply"], definitions].concat()).check(0, &[]);
    let config = ClientConfig::new(Endpoint::parse_list(&dev.endpoints).expect("valid endpoints"));
    (
        dir,
        dev,
        Client::new(config.with_call_timeout(quorate_e2e::TIMEOUT)).expect("a valid configuration"),
    )
}

#[tokio::test]
#[ignore = "needs server processes"]
async fn contexts_survive_a_round_trip() -> Result<(), ClientError> {
    use nasty::{Context, ContextPoint, ContextTier, Default as Nasty, Input, State};
    use nasty::{InputOrdersValue as Order, InputOrdersValueLinesItem as Line};

    let (_dir, dev, client) = start(&[&definition("nasty"), &definition("empty")]);
    let full = Input {
        self_2: Some(i64::MIN),
        bool: Some(false),
        double: Some(0.1),
        time: Some("2030-01-31T09:00:00+01:00".into()),
        maybe_json: Some(json!([u64::MAX])),
        matrix: Some(vec![vec![7.0, 1e300]]),
        tier: Some(ContextTier::Value4),
        point: Some(ContextPoint { x: 1.0, y: -2.5 }),
        orders: Some([("a".to_owned(), Order { lines: vec![Line::new("nut")] })].into()),
        ..Input::new(json!({"any": null}), "full")
    };
    for (id, input) in [("least", Input::new(json!(null), "")), ("full", full)] {
        client.create(Nasty, input).id(id).await?;
        let instance = client.get(Nasty, id).await?;
        assert_eq!(instance.state, State::PastDue);
        let stored = &dev.run(&["get", &format!("default/{id}"), "-o", "json"]).json()["context"];
        assert_eq!(json!(instance.context), *stored);
    }
    let Context { self_, self_2, time, delay, tier, orders, .. } =
        client.get(Nasty, "full").await?.context;
    assert_eq!((self_, self_2, tier), (3, i64::MIN, ContextTier::Value4));
    assert_eq!((&*time, &*delay), ("2030-01-31T08:00:00Z", "5400s"));
    assert_eq!(orders["a"].lines[0].qty, 1);

    client.create(empty::Machine1, empty::Input::default()).id("1").await?;
    assert_eq!(client.get(empty::Machine1, "1").await?.state, empty::State::Only);
    Ok(())
}

#[tokio::test]
#[ignore = "needs server processes"]
async fn every_event_is_accepted_under_its_name() -> Result<(), ClientError> {
    use nasty::{Default as Nasty, Event, State};

    let (_dir, dev, client) = start(&[&definition("nasty"), &definition("wildcard")]);
    client.create(Nasty, nasty::Input::new(json!(1), "")).id("1").await?;
    let invoice = nasty::InvoiceAnyData { id: "i".into() };
    let events = [
        ("-", Event::Event, State::Value),
        ("__proto__", Event::Proto, State::Other1),
        ("new", Event::New, State::PastDue2),
        ("self", Event::Self2, State::Self2),
        ("2fa", Event::Event2fa(nasty::Event2faData {}), State::PastDue),
        ("context", Event::Context(nasty::ContextData::new("s")), State::PastDue),
        (
            "lambda",
            Event::Lambda(nasty::LambdaData { lambda: "l".into(), more: 1 }),
            State::PastDue,
        ),
        ("invoice any", Event::InvoiceAny, State::PastDue),
        (
            "invoice paid",
            Event::InvoicePaid(nasty::InvoicePaidData { lambda: "l".into() }),
            State::PastDue,
        ),
        ("invoice.paid", Event::InvoicePaid2(nasty::InvoicePaidData2::new(5)), State::PastDue),
        (
            "invoice.x",
            Event::InvoiceAny2 { event: "invoice.x".into(), data: invoice },
            State::PastDue,
        ),
        ("log", Event::LogAny { event: "log".into(), data: json!({"a": 1}) }, State::PastDue),
    ];
    for (name, event, state) in events {
        client.propose(Nasty, "1", event).await?;
        assert_eq!(client.get(Nasty, "1").await?.state, state);
        let history = dev.run(&["history", "default/1", "-o", "jsonl"]).stdout;
        let last: serde_json::Value =
            serde_json::from_str(history.lines().last().unwrap()).unwrap();
        assert_eq!(last["event"], name);
    }

    let machine = wildcard::StateMachine;
    client.create(machine, wildcard::Input {}).id("1").await?;
    let data = wildcard::JobAnyData { id: 1 };
    client
        .propose(machine, "1", wildcard::Event::JobAny { event: "job.done".into(), data })
        .await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs server processes"]
async fn an_undo_handler_gets_the_typed_input_and_output_of_its_item() -> Result<(), ClientError> {
    use nasty::{ContextTask, Default as Nasty, Event, InputInputOutcome, InputTask};
    use nasty::{Task2ndTryOutput, Task2ndTryTask};

    let (_dir, _dev, client) = start(&[&definition("nasty")]);
    client.create(Nasty, nasty::Input::new(json!(1), "")).id("1").await?;
    client.propose(Nasty, "1", Event::Proto).await?;
    client.propose(Nasty, "1", Event::Work).await?;
    let (sender, mut undone) = watch::channel(None);
    let worker = client
        .worker(Nasty)
        .task(ContextTask, |_| async { Ok(()) })
        .task(Task2ndTryTask, |_| async { Ok(Task2ndTryOutput::new("receipt")) })
        .task(InputTask, move |task: Task<nasty::InputInput>| {
            sender.send_replace(Some(task.input.clone()));
            async { Ok(()) }
        });
    worker.run_until(tokio::time::timeout(quorate_e2e::TIMEOUT, undone.changed())).await?;

    let item = undone.borrow().clone().expect("the undo task has run");
    assert_eq!((item.outcome, item.input.items), (InputInputOutcome::Completed, vec![7]));
    assert_eq!((item.output.map(|it| it.id), item.error), (Some("receipt".to_owned()), None));
    Ok(())
}

#[tokio::test]
#[ignore = "needs server processes"]
async fn regions_and_spawned_tasks_have_types() -> Result<(), ClientError> {
    use lamp::{Event, FlashInput, FlashOutput, FlashTask, Input, Lamp, State, UpdateData};
    use quorate_client::in_state;

    let (_dir, _dev, client) = start(&[&definition("lamp")]);
    // This compiles only if `Input` lacks the internal field.
    client.create(Lamp, Input { tint: None }).id("1").await?;
    let state = client.propose(Lamp, "1", Event::Ping).state(State::OnLinkDown).await?.state;
    assert!(in_state(&state, State::OnLinkUp) && in_state(&state, State::OnLight));
    assert!(!in_state(&state, State::OnLinkDown));

    client.propose(Lamp, "1", Event::Update(UpdateData { to: "2".into() })).state(state).await?;
    let worker = client.worker(Lamp).task(FlashTask, |task: Task<FlashInput>| async move {
        Ok(FlashOutput { installed: task.input.version })
    });
    worker.run_until(tokio::time::timeout(quorate_e2e::TIMEOUT, client.wait(Lamp, "1"))).await?;
    assert_eq!(client.get(Lamp, "1").await?.context.firmware, "2");
    Ok(())
}

#[tokio::test]
#[ignore = "needs server processes"]
async fn an_instance_of_a_newer_version_can_be_read() -> Result<(), ClientError> {
    let dir = tempfile::tempdir().unwrap();
    let newer = guide_block("toml")
        .replace("Open", "New")
        .replace("low", "least")
        .replace("[context]", "[context]\nmore = { type = \"int\", default = 0 }");
    let (_dir, _dev, client) = start(&[&write(dir.path(), "ticket.toml", newer)]);
    client.create(ticket::Ticket, ticket::Input::new("")).id("1").await?;
    let instance = client.get(ticket::Ticket, "1").await?;
    assert_eq!(instance.state, ticket::State::Other("New".into()));
    assert_eq!(instance.context.priority, ticket::ContextPriority::Other("least".into()));
    Ok(())
}

#[tokio::test]
#[ignore = "needs server processes"]
async fn the_example_of_the_guide_works() -> Result<(), ClientError> {
    let dir = tempfile::tempdir().unwrap();
    let definition = write(dir.path(), "ticket.toml", guide_block("toml"));
    check_committed(definition.as_ref(), &here("generated/ticket.rs"));
    let (_dir, _dev, client) = start(&[&definition]);

    use ticket::{ClaimData, ContextPriority, Event, Input, Ticket};

    client.create(Ticket, Input::new("No coffee")).id("7").await?;
    client.propose(Ticket, "7", Event::Claim(ClaimData { by: "ann".into() })).await?;
    assert_eq!(client.get(Ticket, "7").await?.context.priority, ContextPriority::Low);

    use ticket::{NotifyInput, NotifyOutput, NotifyTask};

    async fn notify(task: Task<NotifyInput>) -> Result<NotifyOutput, TaskError> {
        println!("Claimed: {}", task.input.title);
        Ok(NotifyOutput { message_id: task.id.to_string() })
    }

    let worker = client.worker(Ticket).task(NotifyTask, notify);
    let task_has_ended = async {
        while !client.get(Ticket, "7").await.expect("the ticket exists").tasks.is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    worker.run_until(tokio::time::timeout(quorate_e2e::TIMEOUT, task_has_ended)).await?;
    assert_eq!(client.task_queues(Some("ticket")).await?.queues[0].completed, 1);
    Ok(())
}
