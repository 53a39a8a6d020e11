package textutil

import (
	"strings"
	"testing"
)

func TestAppendedFilesLoseTheirByteOrderMarks(t *testing.T) {
	got, err := ReadAll(strings.NewReader("\ufeffa: 1\r\n\ufeffb: 2\r\n"), 100)
	if got != "a: 1\nb: 2\n" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
}

func TestFilesOfWindows(t *testing.T) {
	long := strings.Repeat("a", 1000)
	for raw, want := range map[string]string{
		"":                             "",
		"a":                            "a",
		"\xff\xfe":                     "",
		"caf\xe9\r\n":                  "caf\xe9\n",
		"\ufeffcafé\r\n":               "café\n",
		"\xfe\xff\x00\xe9\x00\r\x00\n": "é\n",
		"\xff\xfe" + strings.Repeat("a\x00", 1000) + "\x3d\xd8\xa2\xde": long + "\U0001f6a2",
	} {
		if got, err := ReadAll(strings.NewReader(raw), 1<<20); got != want || err != nil {
			t.Errorf("%.20q: %.20q, %v", raw, got, err)
		}
	}
}
