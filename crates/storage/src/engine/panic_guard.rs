//! Converts panics in a third-party engine into [`EngineError::Corrupt`].
//!
//! Engines do not fully validate their files, so corruption can make them panic. After a panic the engine is never
//! called again, not even to close it. It is leaked, which leaves its durable state untouched.
//!
//! This requires unwinding. A program that aborts on all other panics, as a member must, calls [`is_panic_guarded`] in
//! its panic hook.

use super::{Batch, DiskSpace, Engine, EngineUsage, ProgressFn, Visit};
use crate::EngineError;
use bytes::Bytes;
use parking_lot::Mutex;
use std::any::Any;
use std::cell::Cell;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;

thread_local! {
    static GUARDED: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread is running engine code whose panics are caught.
pub fn is_panic_guarded() -> bool {
    GUARDED.get()
}

/// Runs engine code and converts its panics into errors. Panics in our own callbacks keep unwinding.
fn guarded<T>(location: &str, call: impl FnOnce() -> Result<T, EngineError>) -> Result<T, EngineError> {
    let before = GUARDED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(call));
    let in_callback = !GUARDED.replace(before);
    match result {
        Ok(result) => result,
        Err(panic) if in_callback => resume_unwind(panic),
        Err(panic) => Err(EngineError::Corrupt { place: location.to_owned(), what: panic_message(panic.as_ref()) }),
    }
}

/// Runs one of our callbacks from inside the engine.
fn unguarded<T>(call: impl FnOnce() -> T) -> T {
    GUARDED.set(false);
    let value = call();
    GUARDED.set(true);
    value
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    format!("the storage engine cannot read it: {}", text.unwrap_or("no message"))
}

/// Wraps an engine and converts its panics into errors.
pub(super) struct PanicGuard<E: Engine> {
    /// `None` only during drop.
    engine: Option<E>,
    location: String,
    /// The message of the first panic.
    poisoned: Mutex<Option<String>>,
}

impl<E: Engine> PanicGuard<E> {
    /// Opens the engine whose files are at `location`.
    pub(super) fn open(
        location: Option<PathBuf>,
        open: impl FnOnce() -> Result<E, EngineError>,
    ) -> Result<Self, EngineError> {
        let location = location.map_or_else(String::new, |path| path.display().to_string());
        let engine = guarded(&location, open)?;
        Ok(Self { engine: Some(engine), location, poisoned: Mutex::new(None) })
    }

    fn call<T>(&self, call: impl FnOnce(&E) -> Result<T, EngineError>) -> Result<T, EngineError> {
        let poisoned = self.poisoned.lock().clone();
        let (Some(engine), None) = (&self.engine, &poisoned) else {
            let what = poisoned.unwrap_or_else(|| "the engine is closed".to_owned());
            return Err(EngineError::Corrupt { place: self.location.clone(), what });
        };
        let mut has_panicked = true;
        let result = guarded(&self.location, || {
            let result = call(engine);
            has_panicked = false;
            result
        });
        if has_panicked && let Err(EngineError::Corrupt { what, .. }) = &result {
            self.poisoned.lock().get_or_insert_with(|| what.clone());
        }
        result
    }
}

impl<E: Engine> Drop for PanicGuard<E> {
    fn drop(&mut self) {
        let engine = self.engine.take();
        if self.poisoned.get_mut().is_some() {
            // Closing could persist the operation that the panic interrupted.
            std::mem::forget(engine);
            return;
        }
        let closed = guarded(&self.location, || {
            drop(engine);
            Ok(())
        });
        // Flushed data is already on disk, and the next open detects the same corruption.
        let _ = closed;
    }
}

impl<E: Engine> Engine for PanicGuard<E> {
    fn name(&self) -> &'static str {
        self.engine.as_ref().map_or("closed", E::name)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.call(|engine| engine.get(key))
    }

    fn scan(&self, from: &[u8], until: &[u8], visit: Visit<'_, ControlFlow<()>>) -> Result<(), EngineError> {
        self.call(|engine| engine.scan(from, until, &mut |key, value| unguarded(|| visit(key, value))))
    }

    fn write(&self, batch: &Batch) -> Result<(), EngineError> {
        self.call(|engine| engine.write(batch))
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.call(E::flush)
    }

    fn usage(&self) -> Result<EngineUsage, EngineError> {
        self.call(E::usage)
    }

    fn disk(&self) -> Result<Option<DiskSpace>, EngineError> {
        self.call(E::disk)
    }

    fn compact(&self, progress: ProgressFn<'_>) -> Result<(), EngineError> {
        self.call(|engine| engine.compact(&mut |done, total| unguarded(|| progress(done, total))))
    }

    fn compact_step(&self) -> Result<bool, EngineError> {
        self.call(E::compact_step)
    }

    fn trim(&self) -> Result<(), EngineError> {
        self.call(E::trim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::MemoryEngine;
    use std::assert_matches;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// An engine that can panic on reads and records when it is closed.
    struct Fragile<'a> {
        rows: MemoryEngine,
        panics: bool,
        closed: &'a AtomicBool,
    }

    impl Drop for Fragile<'_> {
        fn drop(&mut self) {
            self.closed.store(true, Ordering::Relaxed);
        }
    }

    impl Engine for Fragile<'_> {
        fn name(&self) -> &'static str {
            "fragile"
        }
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
            assert!(!self.panics, "page 7 is no page");
            self.rows.get(key)
        }
        fn scan(&self, from: &[u8], until: &[u8], visit: Visit<'_, ControlFlow<()>>) -> Result<(), EngineError> {
            self.rows.scan(from, until, visit)
        }
        fn write(&self, batch: &Batch) -> Result<(), EngineError> {
            self.rows.write(batch)
        }
        fn flush(&self) -> Result<(), EngineError> {
            self.rows.flush()
        }
        fn usage(&self) -> Result<EngineUsage, EngineError> {
            self.rows.usage()
        }
        fn compact(&self, progress: ProgressFn<'_>) -> Result<(), EngineError> {
            self.rows.compact(progress)
        }
    }

    fn open(closed: &AtomicBool, panics: bool) -> PanicGuard<Fragile<'_>> {
        let rows = MemoryEngine::default();
        let mut batch = Batch::default();
        batch.put(b"a".to_vec(), b"1".to_vec());
        rows.write(&batch).unwrap();
        PanicGuard::open(Some(PathBuf::from("/data/fragile")), || Ok(Fragile { rows, panics, closed })).unwrap()
    }

    #[test]
    fn panic_becomes_an_error_and_poisons_the_engine() {
        let closed = AtomicBool::new(false);
        let engine = open(&closed, true);
        for error in [engine.get(b"a").unwrap_err(), engine.flush().unwrap_err()] {
            let text = error.to_string();
            assert_matches!(error, EngineError::Corrupt { .. }, "{text}");
            assert!(text.contains("/data/fragile") && text.contains("page 7 is no page"), "{text}");
        }
        assert!(!is_panic_guarded());
        drop(engine);
        assert!(!closed.load(Ordering::Relaxed), "closing could persist a partial operation");
    }

    #[test]
    fn healthy_engine_works_and_is_closed() {
        let closed = AtomicBool::new(false);
        let engine = open(&closed, false);
        assert_eq!(engine.get(b"a").unwrap(), Some(Bytes::from_static(b"1")));
        drop(engine);
        assert!(closed.load(Ordering::Relaxed));
    }

    #[test]
    fn visitor_panic_is_not_caught() {
        let closed = AtomicBool::new(false);
        let engine = open(&closed, false);
        let visit = &mut |_: &[u8], _: &[u8]| {
            assert!(!is_panic_guarded());
            panic!("ours")
        };
        let scan = || engine.scan(b"", b"z", visit);
        let panic = catch_unwind(AssertUnwindSafe(scan)).unwrap_err();
        assert_eq!(panic.downcast_ref::<&str>(), Some(&"ours"));
        assert!(!is_panic_guarded());
        assert!(engine.get(b"a").is_ok(), "the engine is still usable");
    }

    #[test]
    fn panic_during_open_becomes_an_error() {
        let path = Some(PathBuf::from("/data/fragile"));
        let opened = PanicGuard::open(path, || -> Result<MemoryEngine, EngineError> { panic!("no header") });
        let error = opened.err().unwrap().to_string();
        assert!(error.contains("/data/fragile") && error.contains("no header"), "{error}");
    }
}
