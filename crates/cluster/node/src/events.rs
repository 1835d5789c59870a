//! Tells a program about changes of the members, and of the partitions of its own node.
