//! Checks persistent instances, which send no beats: the leader connects to each, or asks it by
//! HTTP. Only changes of their health go into the log.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{Request, Response, header};
use futures_util::StreamExt;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use ringraft::status::Role;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::instances::{KnownInstances, MAX_STEP};
use super::leases::decide;
use crate::app::App;
use crate::app::schedule::Schedule;
use crate::store::naming::revisions::Revisions;
use crate::store::naming::service::{Cluster, HealthChecker, InstanceKey, ServiceKey};
use crate::store::naming::state::{Change, InstanceAddress, State};
use crate::store::naming::switches::HealthParameters;

/// Instances whose time has come are looked for so often.
const PERIOD: Duration = Duration::from_millis(100);
/// How long an instance may take for a connection, and for an answer.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of checks in flight. Further checks wait.
const MAX_CHECKS: usize = 256;
/// A check hangs up after so many bytes of a body.
const MAX_BODY_BYTES: usize = 1 << 20;

/// When each persistent instance is checked next, and what was found.
#[derive(Debug, Default)]
struct Checks {
    checks: HashMap<u64, Check>,
    schedule: Schedule<u64>,
    /// The instances whose clusters have no check. They are due when their service has changed.
    unchecked: HashMap<ServiceKey, Vec<u64>>,
    known: KnownInstances,
    /// The services at the last look.
    revisions: Revisions,
    running: usize,
}

#[derive(Debug)]
struct Check {
    /// Grows with the time that checks take.
    interval: Duration,
    /// The number of consecutive results that differed from the instance's health.
    others: u32,
}

/// A check to make.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Job {
    registration: u64,
    ip: Arc<str>,
    port: u16,
    http: Option<Http>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Http {
    path: String,
    headers: String,
    expected: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Good,
    Bad,
    /// Nobody listens there.
    Refused,
}

impl Checks {
    /// The checks whose time has come, as far as there is free capacity. The longest overdue go
    /// first.
    fn due(&mut self, state: &State, now: Instant) -> Vec<Job> {
        self.follow(state, now);
        if !state.switches.health_check_enabled {
            return Vec::new();
        }
        let free_capacity = MAX_CHECKS - self.running;
        let mut due = Vec::new();
        for _ in 0..MAX_STEP {
            if due.len() == free_capacity {
                break;
            }
            let Some(registration) = self.schedule.take(now) else {
                break;
            };
            let address = &state.persistent[&registration];
            match job(state, registration, address) {
                Some(job) => due.push(job),
                None => self
                    .unchecked
                    .entry(address.0.clone())
                    .or_default()
                    .push(registration),
            }
        }
        for job in &due {
            self.schedule_next(job.registration, now);
        }
        self.running += due.len();
        due
    }

    /// New instances are checked soon, and those that are gone no more.
    fn follow(&mut self, state: &State, now: Instant) {
        let step = self.known.follow(&state.persistent);
        for registration in &step.removed {
            self.checks.remove(registration);
            self.schedule.remove(registration);
        }
        for registration in step.added {
            let check = Check {
                interval: Duration::from_secs(2),
                others: 0,
            };
            self.checks.insert(registration, check);
            // Spread over a second.
            let due = now + Duration::from_millis(registration % 1000);
            self.schedule.add(registration, due);
        }
        let earlier = std::mem::replace(&mut self.revisions, state.revisions.clone());
        if self.unchecked.is_empty() {
            return;
        }
        for service in state.revisions.changed_since(&earlier) {
            for registration in self.unchecked.remove(service).unwrap_or_default() {
                self.schedule_next(registration, now);
            }
        }
    }

    /// Makes an instance due after its interval, unless it is gone.
    fn schedule_next(&mut self, registration: u64, now: Instant) {
        if let Some(check) = self.checks.get(&registration) {
            self.schedule.add(registration, now + check.interval);
        }
    }

    /// Takes the result of a check. Returns the health of the instance if it has changed.
    fn finish(
        &mut self,
        state: &State,
        job: &Job,
        outcome: Outcome,
        took: Duration,
    ) -> Option<(u64, bool)> {
        self.running -= 1;
        let check = self.checks.get_mut(&job.registration)?;
        let instance = state.instance(state.persistent.get(&job.registration)?)?;
        let parameters = match job.http {
            Some(_) => state.switches.http_health_params,
            None => state.switches.tcp_health_params,
        };
        check.interval = next_interval(parameters, check.interval, outcome, took);
        let is_good = outcome == Outcome::Good;
        if is_good == instance.is_healthy {
            check.others = 0;
            return None;
        }
        check.others += 1;
        let is_sure = outcome == Outcome::Refused || check.others >= state.switches.check_times;
        if !is_sure {
            return None;
        }
        check.others = 0;
        Some((job.registration, is_good))
    }
}

fn next_interval(
    parameters: HealthParameters,
    interval: Duration,
    outcome: Outcome,
    took: Duration,
) -> Duration {
    let HealthParameters { max, min, factor } = parameters;
    let took = match outcome {
        Outcome::Good => took.as_millis() as f32,
        _ => max as f32,
    };
    let next = factor * interval.as_millis() as f32 + (1.0 - factor) * took;
    Duration::from_millis((next as u64).min(max).max(min))
}

/// `None` if the servers do not check this instance.
fn job(state: &State, registration: u64, (service, key): &InstanceAddress) -> Option<Job> {
    let clusters = &state.services.get(service)?.clusters;
    let cluster: &Cluster = clusters.get(&key.cluster)?;
    let InstanceKey { ip, port, .. } = key;
    let port = if cluster.checks_instance_port {
        *port
    } else {
        cluster.check_port
    };
    let http = match &cluster.checker {
        HealthChecker::None => return None,
        HealthChecker::Tcp => None,
        HealthChecker::Http {
            path,
            headers,
            expected,
        } => Some(Http {
            path: format!("/{}", path.trim_start_matches('/')),
            headers: headers.clone(),
            expected: *expected,
        }),
    };
    Some(Job {
        registration,
        ip: ip.clone(),
        port: port.try_into().ok()?,
        http,
    })
}

impl Job {
    async fn run(&self) -> Outcome {
        // Dropping the set closes the connection.
        let mut connection = JoinSet::new();
        match timeout(CHECK_TIMEOUT, self.ask(&mut connection)).await {
            Ok(Ok(None)) => Outcome::Good,
            Ok(Ok(Some(answer))) => {
                let status = answer.status().as_u16();
                // The status alone decides, but an application logs an error if its body is
                // refused.
                let _ = timeout(CHECK_TIMEOUT, discard(answer.into_body())).await;
                if self.http.as_ref().is_some_and(|it| it.expected == status) {
                    Outcome::Good
                } else {
                    Outcome::Bad
                }
            }
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Outcome::Refused,
            Ok(_) | Err(_) => Outcome::Bad,
        }
    }

    /// Returns the answer of a check by HTTP, whose connection runs in `tasks`.
    async fn ask(
        &self,
        tasks: &mut JoinSet<hyper::Result<()>>,
    ) -> io::Result<Option<Response<Body>>> {
        let stream = TcpStream::connect((&*self.ip, self.port)).await?;
        let Some(http) = &self.http else {
            return Ok(None);
        };
        let (mut client, connection) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        let host = format!("{}:{}", self.ip, self.port);
        let mut request = Request::get(&http.path).header(header::HOST, host);
        for line in http.headers.split('|') {
            if let Some((name, value)) = line.split_once(':') {
                request = request.header(name.trim(), value.trim());
            }
        }
        let request = request.body(Body::empty()).map_err(io::Error::other)?;
        let answer = client.send_request(request);
        tasks.spawn(connection);
        Ok(Some(answer.await.map_err(io::Error::other)?.map(Body::new)))
    }
}

async fn discard(body: Body) {
    let (mut pieces, mut bytes) = (body.into_data_stream(), 0);
    while bytes < MAX_BODY_BYTES
        && let Some(Ok(piece)) = pieces.next().await
    {
        bytes += piece.len();
    }
}

/// Checks instances while this server leads. Runs as long as the server.
pub(crate) async fn keep(app: Arc<App>) {
    let (mut checks, mut leading) = (Checks::default(), None);
    let (mut running, mut changed) = (JoinSet::new(), Vec::new());
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let watch = app.node.watch();
    loop {
        tokio::select! {
            Some(finished) = running.join_next() => {
                if let Ok((job, outcome, took)) = finished {
                    let state = app.shared.state();
                    changed.extend(checks.finish(&state.naming, &job, outcome, took));
                }
            }
            _ = ticks.tick() => {
                let role = watch.state();
                let term = (role.role == Role::Leader).then_some(role.term);
                if term != leading {
                    leading = term;
                    (checks, running) = (Checks::default(), JoinSet::new());
                    changed.clear();
                }
                if leading.is_none() {
                    continue;
                }
                if !changed.is_empty() {
                    let change = Change::SetHealth(std::mem::take(&mut changed));
                    decide(&app.node, role.term, change).await;
                }
                let state = app.shared.state().naming.clone();
                for job in checks.due(&state, Instant::now()) {
                    running.spawn(async move {
                        let begin = Instant::now();
                        let outcome = job.run().await;
                        (job, outcome, begin.elapsed())
                    });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::store::naming::state::Description;

    struct Leader {
        state: State,
        checks: Checks,
        now: Instant,
    }

    impl Leader {
        fn new(count: i32) -> Self {
            let mut state = State::default();
            for port in 1..=count {
                let instance = InstanceKey {
                    cluster: "DEFAULT".into(),
                    ip: "127.0.0.1".into(),
                    port,
                    is_ephemeral: false,
                };
                let register = Change::Register {
                    service: ServiceKey::new("public", "g@@s"),
                    instance,
                    description: Description {
                        weight: 1.0,
                        is_healthy: true,
                        is_enabled: true,
                        metadata: Default::default(),
                        app: String::new(),
                    },
                    must_exist: false,
                };
                state.apply(register, 0);
            }
            Self {
                state,
                checks: Checks::default(),
                now: Instant::now(),
            }
        }

        /// Waits for the next check of the only instance. Returns its health after it.
        fn check(&mut self, outcome: Outcome) -> bool {
            let job = loop {
                self.now += Duration::from_millis(100);
                if let Some(job) = self.checks.due(&self.state, self.now).pop() {
                    break job;
                }
            };
            let took = Duration::from_millis(1);
            let changed = self.checks.finish(&self.state, &job, outcome, took);
            self.state
                .apply(Change::SetHealth(Vec::from_iter(changed)), 0);
            let address = self.state.persistent.values().next().unwrap();
            self.state.instance(address).unwrap().is_healthy
        }
    }

    #[test]
    fn the_health_changes_after_three_equal_results() {
        use Outcome::{Bad, Good};
        let mut leader = Leader::new(1);
        let results = [Bad, Bad, Good, Bad, Bad, Bad, Good, Good, Good];
        let health = results.map(|outcome| leader.check(outcome));
        assert_eq!(
            health,
            [true, true, true, true, true, false, false, false, true]
        );
    }

    #[test]
    fn an_instance_where_nobody_listens_is_unhealthy_at_once() {
        let mut leader = Leader::new(1);
        assert!(!leader.check(Outcome::Refused));
    }

    #[test]
    fn checks_under_way_are_limited() {
        let mut leader = Leader::new(1000);
        leader.checks.due(&leader.state, leader.now);
        let later = leader.now + Duration::from_secs(2);
        leader.checks.due(&leader.state, later);
        assert_eq!(leader.checks.running, MAX_CHECKS);
        assert!(leader.checks.due(&leader.state, later).is_empty());
    }

    #[test]
    fn a_cluster_says_what_is_checked() {
        let mut leader = Leader::new(1);
        let mut put = |checker| {
            let cluster = Cluster {
                checker,
                check_port: 81,
                checks_instance_port: false,
                metadata: Default::default(),
            };
            let (service, name) = (ServiceKey::new("public", "g@@s"), "DEFAULT".into());
            let change = Change::PutCluster {
                service,
                name,
                cluster,
            };
            leader.state.apply(change, 0);
            let (registration, address) = leader.state.persistent.iter().next().unwrap();
            job(&leader.state, *registration, address)
        };
        assert_eq!(put(HealthChecker::None), None);
        assert_eq!(put(HealthChecker::Tcp).unwrap().port, 81);
        let http = HealthChecker::parse("{\"type\":\"HTTP\",\"path\":\"up\"}").unwrap();
        let http = put(http).unwrap().http.unwrap();
        assert_eq!((http.path.as_str(), http.expected), ("/up", 200));
    }

    #[test]
    fn more_instances_than_checks_in_flight_are_all_checked() {
        let mut state = State::default();
        for port in 1..=3 * MAX_CHECKS as i32 {
            let register = Change::Register {
                service: ServiceKey::new("public", "g@@s"),
                instance: InstanceKey {
                    cluster: "DEFAULT".into(),
                    ip: "127.0.0.1".into(),
                    port,
                    is_ephemeral: false,
                },
                description: Description {
                    weight: 1.0,
                    is_healthy: true,
                    is_enabled: true,
                    metadata: Default::default(),
                    app: "DEFAULT".into(),
                },
                must_exist: false,
            };
            state.apply(register, 0);
        }
        let mut checks = Checks::default();
        let mut checked = std::collections::HashSet::new();
        let begin = Instant::now();
        for minute in 0..=3 {
            for job in checks.due(&state, begin + Duration::from_secs(60 * minute)) {
                checks.finish(&state, &job, Outcome::Good, Duration::ZERO);
                checked.insert(job.port);
            }
        }
        assert_eq!(checked.len(), 3 * MAX_CHECKS);
    }

    #[tokio::test]
    async fn a_check_waits_for_the_end_of_the_body_and_goes_by_the_status() {
        let application = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let job = Job {
            registration: 1,
            ip: "127.0.0.1".into(),
            port: application.local_addr().unwrap().port(),
            http: Some(Http {
                path: "/".into(),
                headers: String::new(),
                expected: 200,
            }),
        };
        for (status, end, expected) in [
            (200, "0\r\n\r\n", Outcome::Good),
            (200, "", Outcome::Good),
            (503, "", Outcome::Bad),
        ] {
            let answer = async {
                let mut lines = BufReader::new(application.accept().await?.0).lines();
                while lines.next_line().await?.is_some_and(|it| !it.is_empty()) {}
                let (mut check, begin) = (lines.into_inner(), Instant::now());
                let head = format!("HTTP/1.1 {status} X\r\nTransfer-Encoding: chunked\r\n\r\n");
                for piece in [&*head, "2\r\nUP\r\n", end] {
                    check.write_all(piece.as_bytes()).await?;
                }
                check.read_to_end(&mut Vec::new()).await?;
                io::Result::Ok(begin.elapsed())
            };
            let (outcome, open_for) = tokio::join!(job.run(), answer);
            assert_eq!(outcome, expected);
            assert!(open_for.expect("no reset") >= CHECK_TIMEOUT || !end.is_empty());
        }
    }

    #[test]
    fn an_instance_without_a_check_is_not_due_until_its_cluster_gets_one() {
        let mut leader = Leader::new(1);
        for (checker, expected) in [(HealthChecker::None, 0), (HealthChecker::Tcp, 1)] {
            let change = Change::PutCluster {
                service: ServiceKey::new("public", "g@@s"),
                name: "DEFAULT".into(),
                cluster: Cluster {
                    checker,
                    ..Cluster::default()
                },
            };
            leader.state.apply(change, 0);
            leader.checks.due(&leader.state, leader.now);
            leader.now += Duration::from_secs(2);
            assert_eq!(leader.checks.due(&leader.state, leader.now).len(), expected);
            assert_eq!(leader.checks.schedule.len(), expected);
        }
    }
}
