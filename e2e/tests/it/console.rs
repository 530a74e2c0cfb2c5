//! The console in a real browser, as its users click through it. With `E2E_PICTURES=DIRECTORY` the
//! tests also write screenshots of each view, and those of the tour in the README.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use quorate_e2e::browser::Browser;
use quorate_e2e::dev::Dev;
use quorate_e2e::{cli, data};
use serde_json::{Value, json};

const ORDER: &str = r#"
format = 1
machine = "order"
version = 1
initial = "New"

[context]
customer = { type = "string", default = "" }
gift = { type = "bool", default = false }

[events.pay]
payload = { amount = { type = "int", min = 1 } }

[states.New]
on.pay = "Paid"
timeout = "15m"
onTimeout = "Cancelled"

[states.Paid]
on.ship = "Shipped"
on.refund = { target = "Cancelled", roles = ["support"] }

[states.Shipped]
type = "final"

[states.Cancelled]
type = "final"
"#;

/// Runs a command, which must succeed.
fn run(dev: &Dev, args: &[&str]) -> String {
    let output = cli(&dev.endpoints, args).unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Defines the machine `order` and creates some orders in each state.
fn make_orders(dev: &Dev, dir: &Path) {
    let (definition, rows) = (dir.join("order.toml"), dir.join("orders.jsonl"));
    std::fs::write(&definition, ORDER).unwrap();
    let mut text = String::new();
    for id in 1_000..1_090 {
        let events = [&["pay", "ship"][..], &["pay"], &["pay", "refund"]][id % 7 % 3];
        for event in events {
            let mut row = json!({"id": id.to_string(), "event": event});
            if *event == "pay" {
                row["data"] = json!({"amount": 30});
            }
            writeln!(text, "{row}").unwrap();
        }
    }
    std::fs::write(&rows, text).unwrap();
    let [definition, rows] = [&definition, &rows].map(|path| path.to_str().unwrap());
    run(dev, &["apply", definition]);
    run(dev, &["import", "--machine", "order", rows]);
    for order in ["order/1090", "order/1091", "order/1092"] {
        run(dev, &["create", order, "--context", r#"{"customer":"ann"}"#]);
    }
}

/// The directory for screenshots, if `E2E_PICTURES` is set.
fn pictures() -> Option<PathBuf> {
    let directory = PathBuf::from(std::env::var_os("E2E_PICTURES")?);
    std::fs::create_dir_all(&directory).unwrap();
    Some(directory)
}

/// Takes screenshots of a view, wide and narrow, light and dark.
fn picture(browser: &mut Browser, view: &str) {
    for (width, height) in [(1_440, 900), (360, 740)] {
        for scheme in ["light", "dark"] {
            browser.colours(scheme).unwrap();
            take(browser, (width, height), &format!("{view}-{width}-{scheme}"));
        }
    }
}

/// Takes a screenshot if `E2E_PICTURES` is set.
fn take(browser: &mut Browser, (width, height): (u32, u32), name: &str) {
    let Some(directory) = pictures() else { return };
    browser.size(width, height).unwrap();
    // Wait for two animation frames, so that the browser has redrawn the page at the new window
    // size.
    let drawn = "new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(() => done(true))))";
    browser.value("scrollTo(0, 0)").unwrap();
    browser.wait(drawn).unwrap();
    browser.picture(&directory.join(format!("{name}.png"))).unwrap();
}

/// The width and height in pixels of the screenshots for the tour in the README.
const TOUR: (u32, u32) = (1_000, 720);

#[test]
#[ignore = "needs chromium"]
fn each_view_shows_the_cluster() {
    let mut browser = Browser::start().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let dev = Dev::start(&dir.path().join("data"), &[]).unwrap();
    make_orders(&dev, dir.path());
    let files = ["incident.toml", "incidents-sample.csv"];
    let [definition, rows] = files.map(|file| data(file).display().to_string());
    run(&dev, &["apply", &definition]);
    run(&dev, &["import", "--machine", "incident", &rows]);
    // The cluster's own API serves as a receiver that refuses every event.
    let url = format!("{}/nowhere", dev.endpoints.split(',').next().unwrap());
    browser.open(&dev.console).unwrap();
    for (name, view, shown) in [
        ("cluster", "", "leader"),
        ("machines", "machines", "lifecycle"),
        ("machine", "machine/order", "Paid"),
        ("machine-with-many-transitions", "machine/incident", "Accepted_Wait"),
        ("instance", "instance/order/1090", "pay"),
        ("feed", "feed", "Changes appear here as they happen."),
        ("webhooks", "webhooks", "No webhooks."),
        ("failing-webhook", "webhooks", "the receiver responded"),
    ] {
        if name == "failing-webhook" {
            run(&dev, &["webhook", "set", "mail", &url, "--from", "oldest", "--max-attempts", "0"]);
        }
        browser.value(&format!("location.hash = '#/{view}'")).unwrap();
        browser
            .wait(&format!("document.querySelector('main').innerText.includes('{shown}')"))
            .expect(name);
        let text = browser.value("document.body.innerText").unwrap().to_string();
        assert!(!text.contains("[object") && !text.contains("undefined"), "{name}: {text}");
        let too_wide =
            "document.documentElement.scrollWidth > document.documentElement.clientWidth";
        browser.size(360, 740).unwrap();
        assert_eq!(
            browser.value(too_wide).unwrap(),
            false,
            "{name} does not fit into a narrow window"
        );
        picture(&mut browser, name);
        browser.size(1_200, 860).unwrap();
    }
}

/// Sends a proposal from the web console using only the keyboard; this fails if a page update takes
/// the focus away from the input field. The test drops the first response, and checks that the
/// retried proposal is applied only once.
#[test]
#[ignore = "needs chromium"]
fn a_proposal_shows_its_steps_and_other_changes_appear_live() {
    let mut browser = Browser::start().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let dev = Dev::start(&dir.path().join("data"), &[]).unwrap();
    make_orders(&dev, dir.path());
    browser.open(&dev.console).unwrap();
    browser.wait("document.querySelector('nav')").unwrap();
    browser.value("location.hash = '#/machine/order'").unwrap();
    browser
        .wait("document.querySelector('.diagram')?.complete && document.querySelector('[data-state]')")
        .unwrap();
    take(&mut browser, TOUR, "tour-1");
    browser.value("location.hash = '#/instance/order/1090'").unwrap();
    browser.wait("document.querySelector('[data-event=pay] input')").unwrap();
    browser.value("document.querySelector('[data-event=pay] input').focus()").unwrap();
    browser.type_text("30").unwrap();
    // The first response to the proposal is lost, and the second response breaks off after its
    // headers. The page must retry both times.
    let lose = "{ const real = fetch; let posts = 0; window.fetch = async (path, options) => { const response = await real(path, options);\
                if (options?.method !== 'POST' || ++posts > 2) return response; if (posts === 1) throw new TypeError('lost');\
                return new Response(new ReadableStream({ start: (body) => body.error(new TypeError('cut')) }), response); }; }";
    browser.value(lose).unwrap();
    browser.press_enter().unwrap();
    let outcome = "document.querySelector('[role=status] p.good, [role=status] p.bad')?.innerText";
    assert_eq!(browser.wait(outcome).unwrap(), "committed: New → Paid");
    take(&mut browser, TOUR, "tour-2");
    let steps = browser.value("document.querySelector('.steps').innerText").unwrap().to_string();
    for step in [
        "received the proposal",
        "appended it to its log",
        "received the acknowledgement of",
        "committed it",
    ] {
        assert!(steps.contains(step), "{step}: {steps}");
    }
    run(&dev, &["propose", "order/1090", "ship"]);
    browser
        .wait("document.querySelector('main').innerText.includes('Paid ─ship→ Shipped')")
        .unwrap();
    browser
        .wait("document.querySelector('main').innerText.includes('This state is final.')")
        .unwrap();
    browser.value("location.hash = '#/machine/order'").unwrap();
    browser.wait("document.querySelector('[name=customer]')").unwrap();
    browser.value("document.querySelector('[name=customer]').focus()").unwrap();
    browser.type_text("bob").unwrap();
    browser.press_enter().unwrap();
    let made = browser.wait("document.querySelector('pre')?.innerText").unwrap().to_string();
    assert!(
        made.contains("bob") && made.contains("false"),
        "the other field has its default: {made}"
    );
    // A hidden page must not run a busy loop. If it did, the timer below would never fire.
    browser.value("Object.defineProperty(document, 'hidden', { value: true })").unwrap();
    browser.value("location.hash = '#/'").unwrap();
    browser.value("new Promise((done) => setTimeout(done, 1000))").unwrap();
}

#[test]
#[ignore = "needs chromium"]
fn a_nested_machine_shows_its_parents_timers_and_inherited_events() {
    let mut browser = Browser::start().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let dev = Dev::start(&dir.path().join("data"), &[]).unwrap();
    let definition = dir.path().join("plan.toml");
    let text = r#"
        format = 1
        machine = "plan"
        version = 1
        initial = "Active"
        events."invoice.*".payload = { lines = { type = "json" }, rate = { type = "double" } }
        states.Active.initial = "Trial"
        states.Active.after.30d = ".Paid"
        states.Active.on."invoice.*" = ".Paid"
        states.Active.states = { Trial = {}, Paid = {} }
    "#;
    std::fs::write(&definition, text).unwrap();
    run(&dev, &["apply", definition.to_str().unwrap()]);
    run(&dev, &["create", "plan/p1"]);
    let shows = |text| format!("document.querySelector('main').innerText.includes('{text}')");
    browser.open(&dev.console).unwrap();
    browser.wait("document.querySelector('nav')").unwrap();
    browser.value("location.hash = '#/machine/plan'").unwrap();
    browser.click("[data-state=Active]").unwrap();
    browser.wait(&format!("{} && {}", shows("in Active"), shows("p1"))).unwrap();
    browser.value("location.hash = '#/instance/plan/p1'").unwrap();
    browser.wait(&shows("Timer 30d (Active)")).unwrap();
    for (input, text) in
        [("[name=lines]", "[1]"), ("[name=rate]", "0.5"), ("[data-name]", "invoice.was paid")]
    {
        browser.wait(&format!("document.querySelector('{input}')")).unwrap();
        browser.value(&format!("document.querySelector('{input}').focus()")).unwrap();
        browser.type_text(text).unwrap();
    }
    browser.press_enter().unwrap();
    browser.wait(&shows("Active.Trial ─invoice.was paid→ Active.Paid")).unwrap();
    browser.wait(&shows(r#"{"lines":[1],"rate":0.5}"#)).unwrap();
}

#[test]
#[ignore = "needs chromium"]
fn the_leader_is_killed_from_the_page_and_no_acknowledged_change_is_lost() {
    let mut browser = Browser::start().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let dev = Dev::start(&dir.path().join("data"), &[]).unwrap();
    browser.open(&dev.console).unwrap();
    browser.click("[data-writes]").unwrap();
    let acknowledged = "Number(/([\\d,]+) changes/.exec(document.querySelector('main').innerText)?.[1].replace(',', ''))";
    browser.wait(&format!("{acknowledged} > 0")).unwrap();
    let leader = "[...document.querySelectorAll('tr')].find((row) => row.querySelector('.good.state'))?.cells[0].innerText";
    let mut before = browser.wait(leader).unwrap().as_str().unwrap().to_owned();
    // First kill the leader, then pause the next leader. A paused node never responds, but its
    // connections stay open.
    take(&mut browser, TOUR, "tour-3");
    for (action, repair) in [("kill", "start"), ("pause", "resume")] {
        let node = before.trim_start_matches('n').to_owned();
        browser.click(&format!("[data-action={action}][data-node='{node}']")).unwrap();
        browser.wait("document.querySelector('.bad.state')").unwrap();
        take(&mut browser, TOUR, &format!("tour-4-{action}-1"));
        let other = format!("({leader} ?? '{before}') !== '{before}' && {leader}");
        let next = browser.wait(&other).unwrap().as_str().unwrap().to_owned();
        let count = browser.value(acknowledged).unwrap().as_u64().unwrap();
        browser.wait(&format!("{acknowledged} > {count}")).unwrap();
        take(&mut browser, TOUR, &format!("tour-4-{action}-2"));
        browser.click(&format!("[data-action={repair}][data-node='{node}']")).unwrap();
        browser
            .wait(&format!("document.querySelector('[data-action=kill][data-node=\"{node}\"]')"))
            .unwrap();
        before = next;
    }
    browser.click("[data-writes]").unwrap();
    browser.wait("document.querySelector('[data-writes]').innerText.startsWith('Start')").unwrap();
    let text = browser.value("document.querySelector('main').innerText").unwrap().to_string();
    assert!(text.contains("None lost, none applied twice."), "{text}");
    // The page lists the periods without a leader, newest first. The newest is that of the paused
    // leader.
    let before = text.split(" s without a leader").next().unwrap();
    let gap = before.rsplit(' ').next().and_then(|seconds| seconds.parse().ok());
    // A paused leader is replaced only after an election timeout, but the page first waits for its
    // status.
    assert!(gap.is_some_and(|seconds: f64| seconds > 0.0), "{text}");
    take(&mut browser, TOUR, "tour-5");
}

#[test]
#[ignore = "needs chromium"]
fn a_reader_sees_no_button_that_would_be_refused() {
    let mut browser = Browser::start().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let dev = Dev::start(&dir.path().join("data"), &["--tls"]).unwrap();
    let certs = dir.path().join("data/certs/client-dev").display().to_string();
    let run = |args: &[&str]| run(&dev, &[&["--certs", &certs], args].concat());
    run(&["create", "lifecycle/a"]);
    let file = dir.path().join("order.toml");
    std::fs::write(&file, ORDER).unwrap();
    run(&["apply", file.to_str().unwrap()]);
    run(&["create", "order/1"]);
    run(&["propose", "order/1", "pay", "--data", r#"{"amount":1}"#]);
    run(&["token", "create", "dev", "--role", "operator", "--certificate"]);
    let token = |role: &str| {
        let made = run(&["-o", "json", "token", "create", role, "--role", role]);
        let made: Value = serde_json::from_str(&made).unwrap();
        made["token"].as_str().unwrap().to_owned()
    };
    for (role, buttons) in [("reader", false), ("proposer", true)] {
        let token = token(role);
        browser.open("about:blank").unwrap();
        browser.open(&dev.console).unwrap();
        browser.wait("document.activeElement?.type === 'password'").unwrap();
        browser.type_text(&token).unwrap();
        browser.press_enter().unwrap();
        browser.wait("document.querySelector('main').innerText.includes('leader')").unwrap();
        assert_eq!(
            browser.value("document.querySelector('[data-role=operator]').hidden").unwrap(),
            true
        );
        browser.value("location.hash = '#/instance/lifecycle/a'").unwrap();
        browser.wait("document.querySelector('main').innerText.includes('created Init')").unwrap();
        let found = browser.value("document.querySelector('[data-event=start]') !== null").unwrap();
        assert_eq!(found, buttons, "{role}");
        browser.value("location.hash = '#/machine/lifecycle'").unwrap();
        browser.wait("document.querySelector('main').innerText.includes('lifecycle/a')").unwrap();
        let found = browser
            .value("document.querySelector('main').innerText.includes('New instance')")
            .unwrap();
        assert_eq!(found, buttons, "{role}");
        browser.value("sessionStorage.clear()").unwrap();
    }
    // In the machine `order`, the event `refund` needs the role `support`.
    for (name, more, refunds) in
        [("ann", &["--role", "support:order"][..], true), ("bob", &[], false)]
    {
        let made =
            run(&[&["-o", "json", "token", "create", name, "--role", "proposer"], more].concat());
        let made: Value = serde_json::from_str(&made).unwrap();
        browser
            .value(&format!("sessionStorage.setItem('quorate-token', {})", made["token"]))
            .unwrap();
        browser.value("location.hash = '#/instance/order/1'").unwrap();
        browser.value("location.reload()").unwrap();
        browser.wait("document.querySelector('[data-event=ship]')").unwrap();
        let found =
            browser.value("document.querySelector('[data-event=refund]') !== null").unwrap();
        assert_eq!(found, refunds, "{name}");
    }
}

#[test]
#[ignore = "needs chromium"]
fn the_page_says_when_live_updates_stop() {
    let mut browser = Browser::start().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let dev = Dev::start(&dir.path().join("data"), &[]).unwrap();
    browser.open(&dev.console).unwrap();
    browser.wait("document.querySelector('nav')").unwrap();
    browser.value("location.hash = '#/feed'").unwrap();
    let control = |action: &str| {
        format!(
            "Promise.all([2, 3].map((node) => fetch(`/dev/nodes/${{node}}/{action}`, \
             {{ method: 'POST', headers: {{ 'Content-Type': 'application/json' }} }}))).then(() => true)"
        )
    };
    // The page talks to node 1, which keeps running without a quorum.
    browser.value(&control("kill")).unwrap();
    browser.wait("document.body.innerText.includes('Live updates have stopped')").unwrap();
    browser.value(&control("start")).unwrap();
    browser.wait("!document.body.innerText.includes('Live updates have stopped')").unwrap();
    run(&dev, &["create", "lifecycle/later"]);
    browser.wait("document.querySelector('main').innerText.includes('later')").unwrap();
}
