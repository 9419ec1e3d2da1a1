//! Entry points into the core for benchmarks and fuzz targets; not part of the public interface.

#[cfg(feature = "bench")]
#[doc(hidden)]
pub mod bench;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(feature = "bench")]
mod repeated;
