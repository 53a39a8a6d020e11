// Package tcpsock reads and writes TCP connections without telling Go's scheduler of the
// system calls.
//
// The sockets of package net never block, but the runtime treats each call as if it might. It wakes
// its monitor thread, which hands the processor to another thread if the kernel has let the
// receiver run first.
package tcpsock
