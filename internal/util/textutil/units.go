package textutil

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	sizeForm  = regexp.MustCompile(`^\+?(\d+(?:\.\d+)?)\pZ*([A-Za-z]*)$`)
	sizeUnits = map[string]float64{
		"": 1, "b": 1, "kb": 1e3, "mb": 1e6, "gb": 1e9, "tb": 1e12,
		"kib": 1 << 10, "mib": 1 << 20, "gib": 1 << 30, "tib": 1 << 40, "ki": 1 << 10, "mi": 1 << 20, "gi": 1 << 30, "ti": 1 << 40,
	}
)

// maxSize is the size up to which a float64 is exact.
const maxSize = 1 << 53

// ParseSize reads a number of bytes like 4096, 100KB, 64Mi or "1.5 GiB". It refuses what tools disagree on: 64M is decimal or binary,
// 64Mb may be bits, and 65.536 may have a thousands separator.
func ParseSize(text string) (int64, bool) {
	m := sizeForm.FindStringSubmatch(strings.TrimSpace(text))
	if m == nil {
		return 0, false
	}
	number, name := m[1], m[2]
	n, err := strconv.ParseFloat(number, 64)
	unit, known := sizeUnits[strings.ToLower(name)]
	bits := strings.HasSuffix(name, "b") && name != strings.ToLower(name)
	if err != nil || !known || bits || unit == 1 && strings.Contains(number, ".") || n*unit > maxSize {
		return 0, false
	}
	return int64(math.Round(n * unit)), true
}

// FormatSize writes n exactly, in the largest binary unit that divides it.
func FormatSize(n int64) string {
	for i, name := range []string{"GiB", "MiB", "KiB"} {
		if unit := int64(1) << (30 - 10*i); n >= unit && n%unit == 0 {
			return strconv.FormatInt(n/unit, 10) + name
		}
	}
	return strconv.FormatInt(n, 10) + "B"
}

var (
	durationPart = regexp.MustCompile(`([\d.]+)\pZ*(\pL+)\pZ*`)
	unitWord     = regexp.MustCompile(`^(?:(s)ec(?:ond)?|(m)in(?:ute)?|(h)(?:ou)?r|(d)ay|(w)eek|(y)ear)s?$`)
	hoursIn      = map[string]float64{"d": 24, "w": 7 * 24, "y": 365 * 24}
)

// ParseDuration is time.ParseDuration with spaces around units, and with the units d (24h), w (7d) and y (365d).
// A unit may be a word, as in "10 minutes".
func ParseDuration(text string) (time.Duration, bool) {
	d, err := time.ParseDuration(durationPart.ReplaceAllStringFunc(strings.TrimSpace(text), func(part string) string {
		m := durationPart.FindStringSubmatch(part)
		m[2] = unitWord.ReplaceAllString(m[2], "$1$2$3$4$5$6")
		if n, err := strconv.ParseFloat(m[1], 64); err == nil && hoursIn[m[2]] != 0 {
			return strconv.FormatFloat(n*hoursIn[m[2]], 'f', -1, 64) + "h"
		}
		return m[1] + m[2]
	}))
	return d, err == nil
}

// FormatDuration writes d exactly, as ParseDuration reads it.
func FormatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	for i, unit := range []time.Duration{365 * day, day, time.Hour, time.Minute} {
		if d >= unit && d%unit == 0 {
			return fmt.Sprintf("%d%c", d/unit, "ydhm"[i])
		}
	}
	return d.String()
}

// ParseBool reads true, yes, on, 1 and their opposites, in any case.
func ParseBool(text string) (value, ok bool) {
	switch strings.ToLower(strings.TrimSpace(text)) {
	case "true", "t", "yes", "y", "on", "1":
		return true, true
	case "false", "f", "no", "n", "off", "0":
		return false, true
	}
	return false, false
}
