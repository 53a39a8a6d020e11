// Package timerslack lets Linux end the process's sleeps a little late.
//
// While a Go program makes system calls, a thread of the runtime wakes every 20 µs. A node makes
// them all the time, and on a virtual machine those wake-ups take up to a third of its processor
// time. No timer of a node needs that precision.
package timerslack
