package eventlog

import (
	"context"
	"log/slog"
	"reflect"
	"sync"
	"time"
)

// Within burstWindow, events of one type are logged individually for up to burstGroups groups.
const (
	burstWindow = 10 * time.Second
	burstGroups = 128
)

// Bursts keeps an event that happens to many groups together from flooding the log, by replacing
// most of its lines with a count. The zero value is ready, and safe for concurrent use.
type Bursts struct {
	mu   sync.Mutex
	open map[reflect.Type]*burst
}

// burst is one window of one type of event.
type burst struct {
	named map[uint64]bool // the groups that are logged individually
	more  int             // events of other groups
	end   func()          // logs the sum; the caller holds the lock
}

// Write is like the function Write, for an event of a group. If too many groups have had such an
// event lately, it logs at debug level, and a later line counts these events. Group 0 is always
// logged at level.
func (b *Bursts) Write(log *slog.Logger, level slog.Level, source string, group uint64, event any) {
	if group != 0 &&
		log.Enabled(context.Background(), level) &&
		!b.admit(log, level, source, group, reflect.TypeOf(event)) {
		level = slog.LevelDebug
	}
	Write(log, level, source, event)
}

// admit reports whether the group's event is logged individually, and otherwise counts it.
func (b *Bursts) admit(log *slog.Logger, level slog.Level, source string, group uint64, kind reflect.Type) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	w := b.open[kind]
	if w == nil {
		w = b.begin(kind, func(more int) {
			message := source + ": " + words(kind.Name(), ' ') + " in more groups"
			log.Log(context.Background(), level, message, "events", more, "within", burstWindow)
		})
	}

	if len(w.named) < burstGroups {
		w.named[group] = true
	} else if !w.named[group] {
		w.more++
	}
	return w.named[group]
}

// begin opens a window for events of one type. When the window ends, by its timer or by Flush, sum
// is called with the number of events that were not logged individually, if there were any. The
// caller holds the lock.
func (b *Bursts) begin(kind reflect.Type, sum func(more int)) *burst {
	w := &burst{named: map[uint64]bool{}}
	timer := time.AfterFunc(burstWindow, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		w.end()
	})
	w.end = sync.OnceFunc(func() {
		timer.Stop()
		delete(b.open, kind)
		if w.more > 0 {
			sum(w.more)
		}
	})
	if b.open == nil {
		b.open = map[reflect.Type]*burst{}
	}
	b.open[kind] = w
	return w
}

// Flush logs the pending sums and stops the timers.
func (b *Bursts) Flush() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, w := range b.open {
		w.end()
	}
}
