//! The grammar of cron schedules, and the keys `every`, `cron` and `zone`.

use proptest::prelude::*;
use quorate_definition::expr::Timestamp;
use quorate_definition::meter::Meter;
use quorate_definition::{Checked, Cron, Definition, Format, parse};

fn seconds(time: &str) -> i64 {
    Timestamp::parse_loose(time).unwrap().seconds()
}

fn with_timer(keys: &str) -> Checked {
    let text = format!(
        "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'
        context = {{ text.type = 'string', period.type = 'duration' }}
        states.A = {{ timeout = '30d', onTimeout = 'A', after.t = {{ {keys}, target = 'A' }} }}"
    );
    parse(&text, Format::Toml)
}

#[test]
fn schedules_fire_at_these_times() {
    // 2027-03-15 is a Monday.
    for (schedule, expected) in [
        ("* * * * *", "2027-03-15 10:21:00, 2027-03-15 10:22:00"),
        ("*/25 10 * * *", "2027-03-15 10:25:00, 2027-03-15 10:50:00, 2027-03-16 10:00:00"),
        ("5,59 9-23/14 * * *", "2027-03-15 23:05:00, 2027-03-15 23:59:00, 2027-03-16 09:05:00"),
        ("5/25 * * * *", "2027-03-15 10:30:00, 2027-03-15 10:55:00, 2027-03-15 11:05:00"),
        // croniter 8.0.1 reads `3-3` as every hour.
        ("0 3-3 * * *", "2027-03-16 03:00:00, 2027-03-17 03:00:00"),
        ("0 0 31 * *", "2027-03-31, 2027-05-31, 2027-07-31, 2027-08-31"),
        ("0 0 29 2 *", "2028-02-29, 2032-02-29"),
        ("0 0 * * 0", "2027-03-21, 2027-03-28"),
        ("0 0 * * 7", "2027-03-21, 2027-03-28"),
        ("0 0 * * sat-SUN", "2027-03-20, 2027-03-21, 2027-03-27"),
        ("0 0 1 jan,Jul *", "2027-07-01, 2028-01-01"),
        // A step starts again in each month.
        ("0 0 */10 * *", "2027-03-21, 2027-03-31, 2027-04-01"),
        // If neither day field is `*`, either may match; also with a step, unlike in Vixie cron.
        ("0 0 1 * 5", "2027-03-19, 2027-03-26, 2027-04-01, 2027-04-02"),
        ("0 0 */10 * 5", "2027-03-19, 2027-03-21, 2027-03-26"),
        ("0 0 30 2 1", "2028-02-07"),
        ("0 0 * 2 1#5", "2044-02-29, 2072-02-29, 2112-02-29"),
        ("0 0 L * *", "2027-03-31, 2027-04-30"),
        ("0 0 * * 1#2", "2027-04-12, 2027-05-10"),
        ("0 0 * * 5L", "2027-03-26, 2027-04-30"),
        ("@weekly", "2027-03-21"),
    ] {
        let cron: Cron = schedule.parse().unwrap();
        let mut time = seconds("2027-03-15 10:20:30");
        for expected in expected.split(", ") {
            time = cron.next(time, &Meter::default()).unwrap();
            assert_eq!(time, seconds(expected), "{schedule}: {expected}");
        }
    }
    let last = seconds("9999-12-31 23:59:00");
    let every_minute: Cron = "* * * * *".parse().unwrap();
    assert_eq!(every_minute.next(last - 1, &Meter::default()), Some(last));
    assert_eq!(every_minute.next(last, &Meter::default()), None);
}

#[test]
fn only_the_documented_grammar_is_accepted() {
    for (schedule, expected) in [
        ("0 0 30 2 *", "this schedule never fires"),
        ("0 0 31 2,4,6,9,11 *", "this schedule never fires"),
        ("0 0 * *", "a schedule has 5 fields, found 4"),
        ("0 0 0 * * *", "a schedule has 5 fields, found 6"),
        ("@reboot", "a schedule has 5 fields, found 1"),
        ("60 * * * *", "invalid minute"),
        ("*/0 * * * *", "invalid minute"),
        ("*/90 * * * *", "invalid minute"),
        ("1, * * * *", "invalid minute"),
        ("0 22-2 * * *", "invalid hour: \"22-2\""),
        ("0 0 ? * 1", "invalid day"),
        ("0 0 1W * *", "invalid day"),
        ("0 0 1 0 *", "invalid month"),
        ("0 0 * * 8", "invalid weekday"),
        ("0 0 * * +5", "invalid weekday"),
        ("0 0 * * 5#6", "invalid weekday"),
        ("0 0 * * 5#2L", "invalid weekday"),
        (&format!("{}0 * * * *", "0,".repeat(124)), "schedule is too long"),
    ] {
        let error = schedule.parse::<Cron>().unwrap_err().to_string();
        assert!(error.starts_with(expected), "{schedule}: {error}");
    }
}

#[test]
fn a_timer_that_cannot_work_is_refused_at_its_key() {
    for (keys, key, words) in [
        ("every = 0", ".every", "at least 1 millisecond"),
        ("every = '5 min'", ".every", "invalid duration"),
        ("every = '1d', zone = 'UTC'", ".zone", "`zone` requires `cron`"),
        ("every = '1d', cron = '@daily'", "", "requires one of"),
        ("cron = '0 24 * * *'", ".cron", "hour (0-23)"),
        ("cron = 'ctx.period'", ".cron", "expected a string"),
        ("cron = '@daily', zone = 'ctx.txet'", ".zone", "did you mean"),
        ("cron = '@daily', zone = 'Europe/Berln'", ".zone", "did you mean \"Europe/Berlin\""),
        ("cron = '@daily', zone = 'europe/berlin'", ".zone", "did you mean \"Europe/Berlin\""),
        ("cron = '@daily', zone = '+02:00'", ".zone", "use an IANA name"),
    ] {
        let error = with_timer(keys).errors.remove(0);
        assert_eq!(error.path, format!("states.A.after.t{key}"));
        let text = format!("{}; {}", error.message, error.hint.unwrap_or_default());
        assert!(text.contains(words), "{keys}: {text}");
    }
}

/// Otherwise a node with an older binary would refuse a definition that the others accept.
#[test]
fn a_stored_definition_may_name_a_zone_that_this_binary_does_not_know() {
    let known = with_timer("cron = '@daily', zone = 'Europe/Berlin'").definition.unwrap();
    let text = known.canonical_json().replace("Berlin", "Atlantis");
    assert!(Definition::from_canonical_json(&text).unwrap().uses_time_zones());
}

#[test]
fn a_timer_that_keeps_restarting_the_timeout_gets_a_warning() {
    for schedule in ["cron = '0 3 * * *'", "every = 'ctx.period'", "delay = '1d'"] {
        assert_eq!(with_timer(schedule).strict().errors, []);
        let warnings = with_timer(&format!("{schedule}, reenter = true")).warnings;
        assert!(warnings[0].message.starts_with("timer \"timeout\" may never fire"));
    }
    assert_eq!(with_timer("delay = '31d', reenter = true").strict().errors, []);
}

#[test]
fn a_timer_whose_field_changes_while_it_runs_gets_a_warning() {
    let warnings = |beat: &str| {
        let text = format!(
            "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'Online'
            context.seen = {{ type = 'timestamp', defaultExpr = 'time' }}
            states.Online.after.silent = {{ at = 'ctx.seen', target = 'Offline' }}
            states.Online.on.beat = {{ {beat} }}
            states.Offline.on.beat = {{ target = 'Online', assign.seen = 'time' }}"
        );
        parse(&text, Format::Toml).warnings
    };
    let stale = warnings("assign.seen = 'time'");
    assert!(stale[0].message.starts_with(r#"timer "silent" reads `ctx.seen`"#), "{stale:?}");
    assert_eq!(warnings("assign.seen = 'time', target = 'Online', reenter = true"), []);
}

proptest! {
    #[test]
    fn every_schedule_that_parses_fires_within_forty_years(
        text in r"0 0 (\*|L|[23][0-9]) (2|[0-9](-[0-9])?(/[0-9])?) (\*|[0-8](L|#[0-6]|.)?)",
        after in 0..1i64 << 36,
    ) {
        if let Ok(cron) = text.parse::<Cron>() {
            let wait = cron.next(after, &Meter::default()).unwrap() - after;
            prop_assert!((1..=40 * 366 * 86_400).contains(&wait));
        }
    }
}
