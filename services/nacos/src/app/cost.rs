//! The cost of a request: its memory is charged to the budget before it is taken, and its slow work
//! is offloaded.
//!
//! Each request of HTTP and gRPC runs within [`meter`], where the other functions find it. Outside
//! of a request they charge nothing.
//!
//! A request takes at most 1 MiB and 16 times its size, or 256 times as JSON, XML or a list, and
//! 512 times as YAML. An archive counts unpacked. Answers, exports and clones also take what they
//! read of the state, and a change copies what it changes. `tests/costs` measures every route.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use axum::http::StatusCode;
use common::budget::{Budget, Charge, Exhausted};
use memchr::memchr2;

use super::turns::{self, Queue};
use crate::error::Refusal;

/// The memory of all requests and answers in flight, and of those of one connection.
const REQUEST_BYTES: (usize, usize) = (512 << 20, 256 << 20);
/// The memory of all listeners, subscriptions and watches, and of those of one connection.
const WAITING_BYTES: (usize, usize) = (1 << 30, 64 << 20);
/// The memory of a listener or a subscription without its names.
pub(crate) const WAITER_BYTES: usize = 640;
/// Work that takes more memory is slow.
const SLOW_BYTES: usize = 1 << 20;

/// The budgets of the server or of a connection. Waiting clients have their own, so that they never
/// stop requests.
#[derive(Clone, Debug)]
pub(crate) struct Budgets {
    pub(crate) requests: Budget,
    pub(crate) waiting: Budget,
}

impl Default for Budgets {
    fn default() -> Self {
        Self {
            requests: Budget::new(REQUEST_BYTES.0),
            waiting: Budget::new(WAITING_BYTES.0),
        }
    }
}

impl Budgets {
    pub(crate) fn connection(&self) -> Self {
        Self {
            requests: self.requests.connection(REQUEST_BYTES.1),
            waiting: self.waiting.connection(WAITING_BYTES.1),
        }
    }
}

impl From<Exhausted> for Refusal {
    fn from(exhausted: Exhausted) -> Self {
        let refusal = if exhausted.is_server {
            let text = format!("{} {exhausted}", Self::down().text);
            Self::new(StatusCode::SERVICE_UNAVAILABLE, text)
        } else {
            Self::illegal(format!("{exhausted}: send or ask for less at a time"))
        };
        Self {
            exhausted: Some(exhausted),
            ..refusal
        }
    }
}

struct Meter {
    budget: Budget,
    charge: RefCell<Charge>,
    /// `None` until the request is offloaded.
    queue: Cell<Option<Queue>>,
}

tokio::task_local! {
    static METER: Meter;
}

/// Runs a request on the budget of its connection. Its charges end with it.
pub(crate) fn meter<F: Future>(
    budget: Budget,
    mut request: Pin<&mut F>,
) -> impl Future<Output = F::Output> {
    let meter = Meter {
        charge: RefCell::new(budget.empty_charge()),
        budget,
        queue: Cell::new(None),
    };
    METER.scope(meter, async move {
        let queue = || METER.with(|it| it.queue.get());
        let quick = poll_fn(|context| match request.as_mut().poll(context) {
            Poll::Pending if queue().is_some() => Poll::Ready(None),
            polled => polled.map(Some),
        });
        match quick.await {
            Some(answer) => answer,
            None => Box::pin(turns::run(request, || queue().unwrap_or(Queue::Slow))).await,
        }
    })
}

/// Moves the rest of the request off the threads that serve connections (`turns.rs`).
pub(crate) async fn offload() {
    enter(Queue::Slow).await;
}

/// Moves the request to a queue, unless it is in a slower one.
async fn enter(queue: Queue) {
    let moves = |it: &Meter| it.queue.replace(it.queue.get().max(Some(queue))) < Some(queue);
    if METER.try_with(moves) == Ok(true) {
        tokio::task::yield_now().await;
    }
}

/// Prepares for work that takes this much memory: charges it, and offloads the request if it is
/// much.
pub(crate) async fn prepare(bytes: usize) -> Result<(), Refusal> {
    offload_if_large(bytes).await;
    charge(bytes)
}

/// Offloads the request if work that takes this much memory is slow.
pub(super) async fn offload_if_large(bytes: usize) {
    if bytes > SLOW_BYTES {
        enter(Queue::Large).await;
    }
}

/// Charges memory until the request ends.
pub(crate) fn charge(bytes: usize) -> Result<(), Refusal> {
    let add = |meter: &Meter| {
        let mut charge = meter.charge.borrow_mut();
        let sum = charge.bytes().saturating_add(bytes);
        meter.resize(&mut charge, sum)
    };
    METER.try_with(add).unwrap_or(Ok(()))
}

/// Returns all of the request's charge but `bytes`, after its memory was freed.
pub(crate) fn reduce_to(bytes: usize) {
    let _ = METER.try_with(|meter| {
        let mut charge = meter.charge.borrow_mut();
        let rest = charge.bytes().min(bytes);
        charge.force_resize(rest);
    });
}

/// Sets a charge that outlasts the request, such as that of its answer.
pub(crate) fn hold(held: &mut Option<Charge>, bytes: usize) -> Result<(), Refusal> {
    let set = |meter: &Meter| {
        meter.resize(
            held.get_or_insert_with(|| meter.budget.empty_charge()),
            bytes,
        )
    };
    METER.try_with(set).unwrap_or(Ok(()))
}

impl Meter {
    fn resize(&self, charge: &mut Charge, bytes: usize) -> Result<(), Refusal> {
        charge.resize(bytes)?;
        log_use(&self.budget);
        Ok(())
    }
}

/// Logs the charges of a connection. `tests/costs` compares them with what is allocated.
pub(crate) fn log_use(budget: &Budget) {
    tracing::trace!(charged = budget.used(), "memory of a connection");
}

/// The most memory that a text takes as a tree or a list, whatever its format is.
pub(crate) fn tree_bytes(text: &[u8]) -> usize {
    text.iter().map(|byte| node_bytes(*byte)).sum()
}

/// The most memory that JSON takes as a tree. Its strings stay strings.
pub(crate) fn json_bytes(json: &[u8]) -> usize {
    let (mut bytes, mut at) = (2 * json.len(), 0);
    while let Some(&byte) = json.get(at) {
        (bytes, at) = (bytes.saturating_add(node_bytes(byte)), at + 1);
        if byte == b'"' {
            while let Some(next) = json.get(at..).and_then(|rest| memchr2(b'"', b'\\', rest)) {
                at += next + 1;
                match json[at - 1] {
                    b'"' => break,
                    _ => at += 1,
                }
            }
        }
    }
    bytes
}

/// The memory that a parser may take at a byte: the first node of a map or of a list, or a place in
/// one that doubles.
fn node_bytes(byte: u8) -> usize {
    match byte {
        b'{' => 704,
        b'[' | b'\\' => 160,
        b':' | b'=' => 96,
        b',' => 64,
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_charge_ends_with_its_request_and_a_refusal_names_the_budget() {
        let server = Budgets::default();
        let (mut answer, budget) = (None, server.connection().requests);
        let request = async {
            prepare(200 << 20).await.expect("within both budgets");
            let own = charge(100 << 20).expect_err("beyond the connection's");
            let _others = server.requests.charge(180 << 20).expect("room");
            let all = charge(10 << 20).expect_err("beyond the server's");
            hold(&mut answer, 7).expect("the reserve");
            [own, all]
        };
        let [own, all] = meter(budget, pin!(request)).await;
        assert!(
            own.status == 400 && own.text.contains("268435456"),
            "{own:?}"
        );
        assert!(
            all.status == 503 && all.text.contains("536870912"),
            "{all:?}"
        );
        assert_eq!(server.requests.used(), 7);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn slow_jobs_take_turns_and_a_large_answer_waits_for_the_end_of_none() {
        static IS_ANSWERED: AtomicBool = AtomicBool::new(false);
        let mut jobs = tokio::task::JoinSet::new();
        for _ in 0..turns::MAX_THREADS {
            let (begin, begun) = tokio::sync::oneshot::channel();
            let endless = async move {
                prepare(2 * SLOW_BYTES).await.expect("room for its body");
                offload().await;
                begin.send(()).expect("the test waits");
                let deadline = turns::Deadline::after(Duration::from_secs(120), "the wait");
                while !IS_ANSWERED.load(Ordering::Relaxed) {
                    deadline.check().expect("the other requests run");
                }
            };
            jobs.spawn(async { meter(Budgets::default().requests, pin!(endless)).await });
            begun.await.expect("each job runs beside the earlier ones");
        }
        let large = async {
            prepare(2 * SLOW_BYTES).await.expect("room for its answer");
            IS_ANSWERED.store(true, Ordering::Relaxed);
        };
        jobs.spawn(async { meter(Budgets::default().requests, pin!(large)).await });
        jobs.join_all().await;
    }

    #[test]
    fn only_brackets_outside_of_strings_count() {
        let brackets = "{".repeat(1_000);
        assert!(json_bytes(format!(r#""\"{brackets}""#).as_bytes()) < 3_000);
        assert!(json_bytes(format!(r#""\\"{brackets}"\"#).as_bytes()) > 600_000);
    }
}
