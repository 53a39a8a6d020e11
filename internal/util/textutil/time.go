package textutil

import (
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	// unixTime matches a Unix time, such as 1772366400, 1772366400.25 or 1772366400250. Group 1 has
	// the ten digits of the seconds. Group 2 has a decimal fraction. Without one, group 3 has the
	// further digits of a time in milli-, micro- or nanoseconds.
	//
	// The seconds must begin with 1, which covers 2001 to 2033. Other times need the prefix @, as
	// for date(1), because a number such as 2026030112 may be meant as a date and an hour.
	unixTime = regexp.MustCompile(`^(1\d{9}|@\d{10})(?:\.(\d{1,9})|((?:\d{3}){0,3}))$`)
	// namedOffset matches an offset that is followed by the name of a zone, as in " +0100 CET". Go
	// prints times like that. Group 1 is the offset, which is all that is needed.
	namedOffset = regexp.MustCompile(`( [+-]\d{4}) (?:[A-Z]+|[+-]\d+)$`)

	// zonedLayouts are the layouts to which ParseTime appends each form of a time zone, or none.
	zonedLayouts = []string{
		"2006-01-02T15:04:05", "2006-01-02T15:04", "2006-01-02 15:04:05", "2006-01-02 15:04", "20060102T150405",
		"Mon 2006-01-02 15:04:05", "Mon, 2 Jan 2006 15:04:05",
	}
)

// ParseTime parses a point in time, and reports whether it could. It accepts:
//   - ISO 8601, and the formats that date(1), systemd and Go print
//   - a Unix time
//   - a duration before the time now, such as "10 minutes ago"
//
// A time without a zone is taken to be in now.Location(). A zone may be given by name only if it is
// UTC or that location, because names such as CST are ambiguous.
func ParseTime(text string, now time.Time) (time.Time, bool) {
	// Strip the quotes around the text, collapse its white space, and make it upper case.
	text = strings.ToUpper(strings.Join(strings.Fields(strings.Trim(text, " \t\r\n\"'“”‘’")), " "))
	if before, relative := strings.CutSuffix(text, "AGO"); relative {
		d, ok := ParseDuration(strings.ToLower(before))
		return now.Add(-d), ok && d >= 0
	}
	if m := unixTime.FindStringSubmatch(text); m != nil {
		// The pattern has checked that both are numbers. The fraction is padded to nine digits.
		seconds, _ := strconv.ParseInt(strings.TrimPrefix(m[1], "@"), 10, 64)
		nanoseconds, _ := strconv.ParseInt((m[2] + m[3] + "000000000")[:9], 10, 64)
		return time.Unix(seconds, nanoseconds), true
	}
	return parseCalendarTime(text, now.Location())
}

// parseCalendarTime parses a date with an optional time and zone, by trying every layout. A time
// without a zone is taken to be in local.
func parseCalendarTime(text string, local *time.Location) (time.Time, bool) {
	// Drop a zone name that follows an offset, and treat GMT as UTC.
	text = strings.Replace(namedOffset.ReplaceAllString(text, "$1"), " GMT", " UTC", 1)
	layouts := []string{time.DateOnly, time.UnixDate}
	for _, layout := range zonedLayouts {
		for _, zone := range []string{"", "Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " Z07", " MST"} {
			layouts = append(layouts, layout+zone)
		}
	}

	for _, layout := range layouts {
		t, err := time.ParseInLocation(layout, text, local)
		if err != nil {
			continue
		}
		// Refuse the name of any zone but UTC and local. Package time would accept it, with a
		// made-up offset of 0.
		namesZone := strings.Contains(layout, "MST")
		zoneIsKnown := t.Location() == time.UTC || t.Location() == local
		return t, !namesZone || zoneIsKnown
	}
	return time.Time{}, false
}
