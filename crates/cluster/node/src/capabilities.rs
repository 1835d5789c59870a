//! Which member runs which services, and in which versions.
