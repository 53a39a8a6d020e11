package textutil

import "testing"

// A typo or a part of a known word gets a suggestion. An unrelated word gets none.
func TestNearest(t *testing.T) {
	known := []string{"serve", "status", "base-port", "data", "get", "sync"}
	for given, want := range map[string]string{
		"serv": "serve", "sevre": "serve", "stat": "status", "port": "base-port", "data-dir": "data", "gte": "get",
		"snc": "sync", "frobnicate": "", "src": "", "x": "", "": "",
	} {
		if got := Nearest(given, known); got != want {
			t.Errorf("%q: %q, want %q", given, got, want)
		}
	}
	if got := Nearest("serve", nil); got != "" {
		t.Errorf("of nothing: %q", got)
	}
}

// Two changes in three letters are a typo only if the letters are the same. A word that is no typo
// hides none that is.
func TestNearestToThreeLetters(t *testing.T) {
	known := []string{"file", "del", "set", "man"}
	for given, want := range map[string]string{"dle": "del", "sat": "set", "src": "", "run": ""} {
		if got := Nearest(given, known); got != want {
			t.Errorf("%q: %q, want %q", given, got, want)
		}
	}
}
