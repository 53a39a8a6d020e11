package activity

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/client/protocol"
)

func TestLoadPassesThroughTheHistoryAndThenCostsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s := NewSampler()
		go s.Run(ctx)
		m, untouched := s.NewMeter(), s.NewMeter()
		time.Sleep(time.Second) // so that no step ends just when the test looks
		for round := range int64(2) {
			m.Read(time.Millisecond)
			m.Read(3 * time.Millisecond)
			m.Wrote(5 * time.Millisecond)
			m.Received(6)
			m.Sent(7)
			m.Refused(Streams)
			want := protocol.Load{
				Reads:          2,
				Writes:         1,
				ReadUS:         4000,
				WriteUS:        5000,
				SlowestReadUS:  3000,
				SlowestWriteUS: 5000,
				ReceivedBytes:  6,
				SentBytes:      7,
				Refusals:       1,
			}
			time.Sleep(protocol.LoadSeconds * time.Second)
			u := m.Usage()
			if u.Recent != want ||
				u.Total.Reads != 2*(round+1) ||
				u.Refused != (protocol.Refusals{Streams: round + 1}) {
				t.Errorf("after ten seconds: %+v", u)
			}

			time.Sleep(stepTime)
			if u, steps := m.Usage(), m.History(); u.Recent != (protocol.Load{}) ||
				len(steps) != Steps ||
				steps[Steps-6] != want {
				t.Errorf("after twelve seconds: %+v, %+v", u, steps)
			}

			time.Sleep(Steps * stepTime)
			if visited := s.take(); m.History() != nil || untouched.History() != nil || len(visited) > 0 {
				t.Errorf("while idle, %d meters are visited, and the history is %v", len(visited), m.History())
			}
		}
	})
}

func TestEachLimitHasItsOwnCounter(t *testing.T) {
	m := NewSampler().NewMeter()
	for i, limit := range []Limit{Connections, Requests, Streams, Watches, Bytes, Size, Memory, Space, Queue} {
		for range i + 1 {
			m.Refused(limit)
		}
	}

	want := protocol.Refusals{
		Connections: 1,
		Requests:    2,
		Streams:     3,
		Watches:     4,
		Bytes:       5,
		Size:        6,
		Memory:      7,
		Space:       8,
		Queue:       9,
	}
	if u := m.Usage(); u.Refused != want || u.Refused.Sum() != u.Total.Refusals {
		t.Errorf("got %+v", u)
	}
}

// BenchmarkRead has all that a meter adds to one read.
func BenchmarkRead(b *testing.B) {
	m := NewSampler().NewMeter()
	b.ReportAllocs()
	for b.Loop() {
		began := time.Now()
		m.Received(100)
		m.Read(time.Since(began))
		m.Sent(100)
	}
}
