package textutil

import (
	"cmp"
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	// sizeForm matches a size. Its groups are the number including any exponent, the exponent
	// alone, and the unit.
	sizeForm = regexp.MustCompile(`^\+?((?:\d{1,30}(?:\.\d{0,30})?|\.\d{1,30})([eE][-+]?\d{1,2})?)\pZ*([A-Za-z]*)$`)
	// sizeUnits maps each unit, in lower case, to its bytes. The input may have them in upper or
	// lower case.
	sizeUnits = map[string]int64{
		"":    1,
		"b":   1,
		"kb":  1e3,
		"mb":  1e6,
		"gb":  1e9,
		"tb":  1e12,
		"pb":  1e15,
		"eb":  1e18,
		"kib": 1 << 10,
		"mib": 1 << 20,
		"gib": 1 << 30,
		"tib": 1 << 40,
		"pib": 1 << 50,
		"eib": 1 << 60,
		"ki":  1 << 10,
		"mi":  1 << 20,
		"gi":  1 << 30,
		"ti":  1 << 40,
		"pi":  1 << 50,
		"ei":  1 << 60,
	}
	// quantityUnits are the decimal suffixes of a Kubernetes quantity. They are case-sensitive.
	quantityUnits = map[string]int64{"k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12, "P": 1e15, "E": 1e18}
)

// ParseSize reads a number of bytes like 4096, 100KB, 64Mi or "1.5 GiB", or a Kubernetes quantity
// like 8G or 1e9, which is decimal. It rounds to the nearest byte. It refuses forms that different
// tools read differently: 64m may mean mebibytes or thousandths, 64Mb may mean bits, and the dot in
// 65.536 may be a thousands separator.
func ParseSize(text string) (int64, bool) {
	m := sizeForm.FindStringSubmatch(strings.TrimSpace(text))
	if m == nil {
		return 0, false
	}

	number, exponent, name := m[1], m[2], m[3]
	n, ok := new(big.Rat).SetString(number)
	unit := cmp.Or(quantityUnits[name], sizeUnits[strings.ToLower(name)])
	// A unit like Mb, with a capital letter and a final small b, may mean bits.
	bits := strings.HasSuffix(name, "b") && name != strings.ToLower(name)
	exponentAndUnit := exponent != "" && name != ""
	fractionOfBytes := unit == 1 && exponent == "" && strings.Contains(number, ".")
	if !ok || unit == 0 || bits || exponentAndUnit || fractionOfBytes {
		return 0, false
	}

	// Multiply exactly. FloatString(0) rounds to a whole number, and ParseInt fails if that
	// overflows.
	bytes, err := strconv.ParseInt(n.Mul(n, big.NewRat(unit, 1)).FloatString(0), 10, 64)
	if err != nil {
		return 0, false
	}
	return bytes, true
}

// FormatSize formats n bytes exactly, in the largest binary or decimal unit that divides n. For
// example, 2,000,000,000 becomes 2GB and not 1953125KiB.
func FormatSize(n int64) string {
	count, unit := inLargestUnit(n, 1<<10, "KiB", "MiB", "GiB")
	if decimal, name := inLargestUnit(n, 1000, "KB", "MB", "GB", "TB"); decimal < count {
		count, unit = decimal, name
	}
	return strconv.FormatInt(count, 10) + unit
}

// FormatBinarySize is like FormatSize, but uses no decimal units. It is for output that programs
// compare.
func FormatBinarySize(n int64) string {
	count, unit := inLargestUnit(n, 1<<10, "KiB", "MiB", "GiB")
	return strconv.FormatInt(count, 10) + unit
}

// inLargestUnit returns n bytes as a count of the largest unit that divides n. names are the units
// above a byte, each of them step times the one before.
func inLargestUnit(n, step int64, names ...string) (count int64, unit string) {
	count, unit = n, "B"
	for _, name := range names {
		if count < step || count%step != 0 {
			break
		}
		count, unit = count/step, name
	}
	return count, unit
}

var (
	// durationPart matches one number and its unit, with any spaces around the unit.
	durationPart = regexp.MustCompile(`([\d.]+)\pZ*(\pL+)\pZ*`)
	// unitWord matches a unit that is written as a word, and captures its first letter.
	unitWord = regexp.MustCompile(`^(?:(s)ec(?:ond)?|(m)in(?:ute)?|(h)(?:ou)?r|(d)ay|(w)eek|(y)ear)s?$`)
	hoursIn  = map[string]float64{"d": 24, "w": 7 * 24, "y": 365 * 24}
)

// ParseDuration is like time.ParseDuration, but also accepts spaces around units, and the units d
// (24h), w (7d) and y (365d). A unit may be a word, as in "10 minutes".
func ParseDuration(text string) (time.Duration, bool) {
	// Rewrite each number and unit into a form that time.ParseDuration knows.
	d, err := time.ParseDuration(durationPart.ReplaceAllStringFunc(strings.TrimSpace(text), func(part string) string {
		m := durationPart.FindStringSubmatch(part)
		// Shorten a word to its letter. Only one of the six groups matches.
		m[2] = unitWord.ReplaceAllString(m[2], "$1$2$3$4$5$6")
		if n, err := strconv.ParseFloat(m[1], 64); err == nil && hoursIn[m[2]] != 0 {
			return strconv.FormatFloat(n*hoursIn[m[2]], 'f', -1, 64) + "h"
		}
		return m[1] + m[2]
	}))
	return d, err == nil
}

// FormatDuration formats d exactly, in a form that ParseDuration reads. It uses the largest of the
// units y, d, h and m that divides d, if there is one.
func FormatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	for i, unit := range []time.Duration{365 * day, day, time.Hour, time.Minute} {
		if d >= unit && d%unit == 0 {
			return fmt.Sprintf("%d%c", d/unit, "ydhm"[i])
		}
	}
	return d.String()
}

// numberAndUnit matches a text that begins with a number, and captures the unit after it.
var numberAndUnit = regexp.MustCompile(`^\+?[\d.]+(?:[eE][-+]?\d+)?\pZ*(\pL.*)?$`)

// unitOf returns what follows the number with which text begins, or "".
func unitOf(text string) string {
	if m := numberAndUnit.FindStringSubmatch(strings.TrimSpace(text)); m != nil {
		return m[1]
	}
	return ""
}

// CheckSizeUnit returns an error if text is a number with a unit that ParseSize does not know. A
// message that gave only the allowed range would puzzle somebody whose size is within it.
func CheckSizeUnit(text string) error {
	if _, ok := ParseSize("0" + unitOf(text)); !ok {
		return errors.New("the unit is unknown: use KB, MB, GB, KiB, MiB or GiB")
	}
	return nil
}

// CheckDurationUnit is like CheckSizeUnit, for ParseDuration.
func CheckDurationUnit(text string) error {
	if _, ok := ParseDuration("0" + unitOf(text)); !ok {
		return errors.New("the unit is unknown: use ms, s, m, h, d, w or y")
	}
	return nil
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
