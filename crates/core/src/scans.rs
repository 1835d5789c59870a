//! Reads that cover a whole bucket: scans of its keys, and queries on all partitions.
