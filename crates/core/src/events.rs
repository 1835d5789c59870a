//! What a program hears from its node: published messages, and changes of members and of its own partitions.
