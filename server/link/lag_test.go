package link

import (
	"testing"
	"time"
)

func TestLagIsTheAgeOfWhatMayBeMissing(t *testing.T) {
	var m lagMeter
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	check := func(what string, now, applied int64, want time.Duration) {
		t.Helper()
		if got, _, _ := m.read(at(now), applied); got != want*time.Second {
			t.Errorf("%s: the lag is %v, want %d s", what, got, want)
		}
	}
	m.start(at(0))
	check("before any answer", 1, 10, 1)
	m.observe(at(1), 10, 10)
	check("idle", 2, 10, 0)
	m.observe(at(2), 20, 10)
	m.observe(at(3), 30, 10)
	check("behind", 4, 15, 2)
	check("less behind", 4, 25, 1)
	check("silent", 13, 30, 10)
	m.observe(at(20), 40, 30)
	check("written during the silence", 20, 30, 17)
	check("caught up", 21, 40, 0)
	m.disconnect()
	check("disconnected", 21, 40, 1)
}
