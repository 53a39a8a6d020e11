package textutil

import (
	"testing"
	"time"
)

func TestTime(t *testing.T) {
	now := time.Date(2026, 3, 1, 13, 10, 0, 0, time.FixedZone("CET", 3600))
	noon := now.Add(-10 * time.Minute)
	read := map[string]time.Duration{
		"1772366400.25":            time.Second / 4,
		"1772366400250":            time.Second / 4,
		"2026-03-01T12:00:00.250Z": time.Second / 4,
	}
	for _, text := range []string{
		"2026-03-01T12:00:00Z", "2026-03-01 12:00:00 UTC", "2026-03-01t12:00z", "2026-03-01 13:00",
		"2026-03-01 14:00:00 +02:00",
		"“2026-03-01T13:00:00”", "10 minutes ago", "10m ago", "9 min 60 seconds AGO",
		"2026-03-01T13:00:00+0100", "2026-03-01 07:00:00-05",
		"1772366400", "@1772366400", "1772366400000000000", "20260301T120000Z",
		"Sun 2026-03-01 13:00:00 CET", "Sun, 01 Mar 2026 12:00:00 GMT",
		"2026-03-01 04:00:00 -0800 PST", noon.Format(time.UnixDate), noon.Format(time.RFC1123Z),
		noon.UTC().String(), "2026-03-01T12:00:00 UTC",
	} {
		read[text] = 0
	}

	check(t, func(text string) (time.Duration, bool) {
		at, ok := ParseTime(text, now)
		return at.Sub(noon), ok
	}, read, "", "ago", "10", "10 minutes", "-1h ago", "1 month ago", "03/01/2026", "2026-02-30", "12:00",
		"20260301", "2026030112",
		"2026-03-01 12:00 CST", "2026-03-01 12:00 GMT+1")
}
