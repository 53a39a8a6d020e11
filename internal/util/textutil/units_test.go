package textutil

import (
	"testing"
	"time"
)

func check[T comparable](t *testing.T, parse func(string) (T, bool), read map[string]T, refused ...string) {
	t.Helper()
	for text, want := range read {
		if got, ok := parse(text); !ok || got != want {
			t.Errorf("%q is %v (%t), want %v", text, got, ok, want)
		}
	}
	for _, text := range refused {
		if got, ok := parse(text); ok {
			t.Errorf("%q is read as %v", text, got)
		}
	}
}

func TestSize(t *testing.T) {
	check(t, ParseSize, map[string]int64{"4096": 4096, "64MB": 64e6, "100KB": 1e5, "100kB": 1e5, "64mb": 64e6, "64Mi": 64 << 20, "1.5 GiB": 3 << 29, "1TiB": 1 << 40},
		"", "MB", "64M", "64Mb", "65.536", "1,5GB", "-1", "1e3", "99999999999TiB")
}

func TestDuration(t *testing.T) {
	const day = 24 * time.Hour
	check(t, ParseDuration, map[string]time.Duration{"0": 0, "365d": 365 * day, "1y": 365 * day, "2w": 14 * day, "1d 12h": 36 * time.Hour, "0.5d": day / 2, "5 µs": 5000},
		"", "10", "d", "1M", "1 0s", "1,5s", "1..5d", "1000y")
}

func TestBool(t *testing.T) {
	check(t, ParseBool, map[string]bool{"True": true, "yes": true, "ON": true, "no": false, "0": false}, "", "maybe")
}
