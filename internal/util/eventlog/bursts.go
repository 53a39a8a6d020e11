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

// Bursts keeps the log from being flooded when the same thing happens to many groups together, as
// when a node with thousands of groups fails.
//
// The first event of a type opens a window of burstWindow for that type. In that window, the events
// of the first burstGroups groups are logged normally. The events of further groups are logged only
// at debug level, and are counted. When the window ends, one line reports that count.
//
// The zero value is ready for use. It is safe for concurrent use.
type Bursts struct {
	mu sync.Mutex
	// open has the current window of each type of event.
	open map[reflect.Type]*burst
}

// burst is one window of one type of event.
type burst struct {
	loggedGroups map[uint64]bool // the groups that are logged individually
	demoted      int             // the events of other groups, logged at debug level
	end          func()          // closes the window and logs that count; the caller holds the lock
}

// Write logs an event of a group, like the package's function Write. If too many groups have had an
// event of that type in the current window, it logs at debug level instead of at level. An event of
// group 0 is always logged at level.
func (b *Bursts) Write(log *slog.Logger, level slog.Level, source string, group uint64, event any) {
	if group != 0 &&
		log.Enabled(context.Background(), level) &&
		!b.admit(log, level, source, group, reflect.TypeOf(event)) {
		level = slog.LevelDebug
	}
	Write(log, level, source, event)
}

// admit reports whether the group's event is to be logged normally. If not, it counts the event.
// kind is the event's type.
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

	if len(w.loggedGroups) < burstGroups {
		w.loggedGroups[group] = true
	} else if !w.loggedGroups[group] {
		w.demoted++
	}
	return w.loggedGroups[group]
}

// begin opens a window for events of one type. When the window ends, by its timer or by Flush,
// logDemoted is called with the number of events that were not logged individually, if there were
// any. The caller holds the lock.
func (b *Bursts) begin(kind reflect.Type, logDemoted func(more int)) *burst {
	w := &burst{loggedGroups: map[uint64]bool{}}
	timer := time.AfterFunc(burstWindow, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		w.end()
	})
	w.end = sync.OnceFunc(func() {
		timer.Stop()
		delete(b.open, kind)
		if w.demoted > 0 {
			logDemoted(w.demoted)
		}
	})
	if b.open == nil {
		b.open = map[reflect.Type]*burst{}
	}
	b.open[kind] = w
	return w
}

// Flush ends all windows now. It logs their counts, and stops their timers.
func (b *Bursts) Flush() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, w := range b.open {
		w.end()
	}
}
