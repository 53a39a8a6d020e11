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
	check(
		t,
		ParseSize,
		map[string]int64{
			"4096":    4096,
			"64MB":    64e6,
			"100KB":   1e5,
			"100kB":   1e5,
			"64mb":    64e6,
			"64Mi":    64 << 20,
			"1.5 GiB": 3 << 29,
			"1TiB":    1 << 40,
		},
		"",
		"MB",
		"64m",
		"8g",
		"64K",
		"64Mb",
		"65.536",
		"1,5GB",
		"-1",
		"1e3Gi",
		"1e99",
		"99999999999TiB",
	)
	check(t, ParseSize, map[string]int64{
		"8G":               8e9,
		"500M":             5e8,
		"2000k":            2e6,
		"1T":               1e12,
		"1.5Gi":            3 << 29,
		".5G":              5e8,
		"010M":             1e7,
		"1e9":              1e9,
		"6.8719476736e+10": 64 << 30,
		"100Pi":            100 << 50,
		"1E":               1e18,
		"1.1Gi":            1181116006,
	})
	for n, want := range map[int64][2]string{
		0:          {"0B", "0B"},
		4097:       {"4097B", "4097B"},
		2e9:        {"2GB", "1953125KiB"},
		15e8:       {"1500MB", "1500000000B"},
		1e12:       {"1TB", "976562500KiB"},
		1000 << 20: {"1000MiB", "1000MiB"},
		1 << 40:    {"1024GiB", "1024GiB"},
	} {
		got := [2]string{FormatSize(n), FormatBinarySize(n)}
		if back, _ := ParseSize(got[0]); got != want || back != n {
			t.Errorf("%d is written as %q, and read back as %d; want %q", n, got, back, want)
		}
	}
}

func TestDuration(t *testing.T) {
	const day = 24 * time.Hour
	check(
		t,
		ParseDuration,
		map[string]time.Duration{
			"0":      0,
			"365d":   365 * day,
			"1y":     365 * day,
			"2w":     14 * day,
			"1d 12h": 36 * time.Hour,
			"0.5d":   day / 2,
			"5 µs":   5000,
		},
		"",
		"10",
		"d",
		"1M",
		"1 0s",
		"1,5s",
		"1..5d",
		"1000y",
	)
}

func TestBool(t *testing.T) {
	check(t, ParseBool, map[string]bool{"True": true, "yes": true, "ON": true, "no": false, "0": false}, "", "maybe")
}

func TestOnlyAnUnknownUnitIsBlamed(t *testing.T) {
	for text, unknown := range map[string]bool{
		"100K": true, "1MiB/sec": true, "1MBps": true, "8 Mb": true,
		"100": false, "1e9": false, "1E": false, "1.5 GiB": false, "999EiB": false, "1,5 GiB": false, "big": false,
	} {
		if err := CheckSizeUnit(text); (err != nil) != unknown {
			t.Errorf("size %q: %v", text, err)
		}
	}
	for text, unknown := range map[string]bool{
		"7 Days": true, "1Y": true, "3 months": true,
		"7 days": false, "1h30m": false, "999y": false, "5": false, "soon": false, "": false,
	} {
		if err := CheckDurationUnit(text); (err != nil) != unknown {
			t.Errorf("duration %q: %v", text, err)
		}
	}
}
