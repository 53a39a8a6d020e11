//go:build integration

package quictransport

import (
	"sync"
	"testing"
	"time"

	"flotilla/quictransport/framing"
)

// warnings counts the events that somebody should look at.
type warnings struct {
	mu     sync.Mutex
	events []Event
}

func (l *warnings) record(e Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e.Trouble() {
		l.events = append(l.events, e)
	}
}

func (l *warnings) take() []Event {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := l.events
	l.events = nil
	return all
}

// A node that is refused repeatedly is reported once for each reason. That includes an unknown
// node, and one whose reasons alternate or never have the same text. After it has stayed connected
// for a while, its errors are reported again.
func TestRefusalsAreReportedOnce(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		var log warnings
		a := w.node(1, func(c *Config) { c.Events = log.record })
		r := w.rawPeer(9)
		refused := func(change func(*framing.Preface), want Reason) {
			t.Helper()
			qc := r.mustDial(a)
			p := r.preface(framing.LaneControl)
			change(&p)
			r.write(qc, p.Append(nil))
			wantEnd(t, qc, want)
			after(10 * time.Millisecond) // lets the node record the refusal
		}
		cluster := func() { refused(func(p *framing.Preface) { p.Cluster[0]++ }, ReasonWrongCluster) }
		version := func(v uint64) {
			refused(func(p *framing.Preface) { p.Versions = framing.Versions{Min: v, Max: v} }, ReasonVersion)
		}
		for range 20 {
			cluster()
			version(WireMax + 1)
		}

		if got := log.take(); len(got) != 2 {
			t.Errorf("two reasons that take turns were reported %d times: %v", len(got), got)
		}
		start := time.Now()
		for i := range uint64(200) {
			version(WireMax + 2 + i)
		}

		got := len(log.take())
		limit := maxReportedErrors + int(time.Since(start)/errorReportInterval)
		if got > limit || got < maxReportedErrors-2 {
			t.Errorf("200 reasons that read differently were reported %d times, %d at most", got, limit)
		}

		qc := r.mustDial(a)
		r.join(qc, a)
		wantEnd(t, qc, ReasonSilence) // after it has been connected that long
		log.take()
		cluster()
		cluster()
		if got := log.take(); len(got) != 1 {
			t.Errorf("after it had stayed connected, it was reported %d times: %v", len(got), got)
		}
	})
}
