package main

import (
	"testing"
	"time"
)

func TestParseMoment(t *testing.T) {
	now := time.Date(2026, 3, 1, 13, 10, 0, 0, time.FixedZone("here", 3600))
	for _, text := range []string{
		"2026-03-01T12:00:00Z", "2026-03-01 12:00:00 UTC", "2026-03-01t12:00z", "2026-03-01 13:00", "2026-03-01 14:00:00 +02:00",
		"“2026-03-01T13:00:00”", "10 minutes ago", "10m ago", "9 min 60 seconds AGO",
	} {
		if got, ok := parseMoment(text, now); !ok || !got.Equal(now.Add(-10*time.Minute)) {
			t.Errorf("%s is read as %v, %v", text, got, ok)
		}
	}
	for _, text := range []string{"", "ago", "10", "10 minutes", "-1h ago", "03/01/2026", "2026-02-30", "12:00"} {
		if got, ok := parseMoment(text, now); ok {
			t.Errorf("%s is read as %v", text, got)
		}
	}
}
