// Package diagnose answers "why is this keyspace slow?". It records the busiest clients of each
// keyspace, their slow requests and the client certificates that expire soon, and gathers these
// records from all nodes. It also finds the prefixes under which most of a keyspace's bytes are.
//
// Each node records what arrives at its own etcd port, in memory only, whether it has a replica or
// not. Nothing here reads a keyspace or wakes its group. The records contain keys, but never values
// or passwords. Keys leave the package in two ways only: in a Report whose Query has asked for
// them, and in the log line of a slow request.
package diagnose
