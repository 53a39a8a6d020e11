// Package replay makes a simulation deterministic for a seed. It has an event queue that always
// runs simultaneous tasks in the same order, a hash over everything that happens, and a test that a
// run has the same hash twice, also in another process. The simulators own the tasks, the time and
// the events.
//
//	var a replay.EventQueue[Time, task]
//	a.Add(now+delay, &task{...})
//	for at, ok := a.Next(&t); ok; at, ok = a.Next(&t) { ... }
package replay
