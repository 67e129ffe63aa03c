//! Changes that a client has acknowledged survive a pause, a partition, an outage of the servers and a crash of a
//! supervised client. A change that conflicts with that of another client is kept aside and reported.

mod applications;
mod conflicts;
mod crashes;
mod database_servers;
mod pauses;
mod server_files;
mod stops;
mod supervised;
mod support;
