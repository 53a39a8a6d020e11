package retention

import (
	"strings"
	"testing"

	"flotilla/catalog"
)

func TestValuesAreStoredAndShownAsTheyAreRead(t *testing.T) {
	for value, want := range map[string]string{
		"off":             "off",
		"1h":              "1h",
		"90m":             "1h30m",
		"10s":             "10s",
		"1d":              "24h",
		"168h":            "7d",
		"3650d":           "3650d",
		"1":               "1",
		"10000":           "10000",
		"1 revision":      "1",
		"24revs":          "24",
		"10000 Revisions": "10000",
		"0 revisions":     "",
		"1h revisions":    "",
		"revisions":       "",
		"":                "",
		"0":               "",
		"0s":              "",
		"-1":              "",
		"-1h":             "",
		"1500ms":          "",
		"3651d":           "",
		"99999999d":       "",
		"d":               "",
		"none":            "",
		"1000000000001":   "",
	} {
		got := ""
		if p, err := Parse(value); err == nil {
			w := catalog.GroupSettings{HistorySeconds: 5, HistoryRevisions: 5}
			p.Store(&w)
			if stored, set := Stored(w); set {
				got = stored.String()
			}
		}
		if got != want {
			t.Errorf("%q gives %q, want %q", value, got, want)
		}
	}
}

func TestANumberWithoutAUnitGetsBothSpellings(t *testing.T) {
	for value, want := range map[string]string{
		"1":          "'1h' or '1 revision'",
		"+720":       "'720h' or '720 revisions'",
		"8760":       "'8760h' or '8760 revisions'",
		" 100000":    "'100000h' or '100000 revisions'",
		"1 revision": "",
		"1h":         "",
		"0":          "",
	} {
		err := CheckUnit(value)
		if (err == nil) != (want == "") || (err != nil && !strings.HasSuffix(err.Error(), want)) {
			t.Errorf("%s: got %v, want %q", value, err, want)
		}
	}
}
