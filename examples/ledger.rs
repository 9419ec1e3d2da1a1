//! Tests a state machine in simulated clusters: accounts and transfers between them, which conserve
//! the sum of all money.
//!
//! ```sh
//! cargo run --release --example ledger              # passes
//! cargo run --release --example ledger -- --bug     # finds a seed in which money appears
//! ```
//!
//! The bug: `restore` does not remove the accounts that the state had before. So nothing happens
//! until a node restores a snapshot in which one of its accounts is missing, because it was closed
//! meanwhile.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use ringraft::sim::{Cluster, Rng};
use ringraft::{Batch, CapturedState, StateMachine};

const SUM: u64 = 1_000;

/// The balances of the open accounts.
#[derive(Debug)]
pub struct Ledger {
    accounts: BTreeMap<u8, u64>,
    has_bug: bool,
}

impl Ledger {
    /// All money is in account 0.
    pub fn new(has_bug: bool) -> Self {
        let accounts = BTreeMap::from([(0, SUM)]);
        Self { accounts, has_bug }
    }

    /// Moves money. An empty account is closed.
    fn transfer(&mut self, [from, to, amount]: [u8; 3]) -> Result<(), &'static str> {
        let balance = self.accounts.get_mut(&from).ok_or("no such account")?;
        let left = balance.checked_sub(amount.into());
        *balance = left.ok_or("not enough money")?;
        *self.accounts.entry(to).or_default() += u64::from(amount);
        self.accounts.retain(|_, balance| *balance > 0);
        Ok(())
    }
}

impl StateMachine for Ledger {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            // A command that cannot be executed gets an error of its own. It stops nothing.
            let transfer = entry.command.try_into().map_err(|_| "not a transfer");
            match transfer.and_then(|transfer| self.transfer(transfer)) {
                Ok(()) => reply.extend_from_slice(b"done"),
                Err(error) => reply.extend_from_slice(error.as_bytes()),
            }
        }
        Ok(())
    }

    fn query(&self, account: &[u8], reply: &mut Vec<u8>) {
        let balance = account.first().and_then(|id| self.accounts.get(id));
        reply.extend_from_slice(&balance.copied().unwrap_or(0).to_le_bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let accounts = self.accounts.clone();
        Ok(Box::new(move |out| {
            accounts.iter().try_for_each(|(id, balance)| {
                out.write_all(&[*id])?;
                out.write_all(&balance.to_le_bytes())
            })
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        if !self.has_bug {
            self.accounts.clear();
        }
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        for &[account, ref balance @ ..] in bytes.as_chunks::<9>().0 {
            self.accounts.insert(account, u64::from_le_bytes(*balance));
        }
        Ok(())
    }
}

/// A transfer between any two of ten accounts. The amounts are round, so accounts often run empty.
fn transfer(random: &mut Rng) -> Vec<u8> {
    let mut account = || random.below(10) as u8;
    let (from, to) = (account(), account());
    vec![from, to, 125 * random.below(3) as u8]
}

/// Runs the ledger in a simulated cluster for each seed.
pub fn check(seeds: Range<u64>, has_bug: bool) {
    Cluster::new(move || Ledger::new(has_bug), transfer)
        .queries(|random| vec![random.below(10) as u8])
        .invariant(|ledger| match ledger.accounts.values().sum() {
            SUM => Ok(()),
            sum => Err(format!("the sum is {sum}, not {SUM}")),
        })
        .check(seeds);
}

fn main() {
    let has_bug = std::env::args().any(|argument| argument == "--bug");
    check(0..200, has_bug);
    println!("200 simulated clusters, and the sum is always {SUM}");
}
