//! Scans of a whole bucket, and queries on all of its partitions.
