"""The tables of docs/performance.md: which commands measure them, and how their results are shown."""
