// Package data has the commands that read and write keys: "flotilla etcd" for keyspaces, and
// "flotilla kv" for the plain store.
package data
