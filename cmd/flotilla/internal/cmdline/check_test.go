package cmdline

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// fromEachOrigin resolves a command line three times, with the value in a flag, in a variable and
// in the file. It returns the errors by the name of their origin.
func fromEachOrigin(t *testing.T, flag, value string) map[string]error {
	t.Helper()
	_, fromFlag := resolveLine(t, "", "--"+flag, value)
	_, fromFile := resolveLine(t, fmt.Sprintf("%s: %q", flag, value))
	t.Setenv(EnvName(flag), value)
	defer os.Unsetenv(EnvName(flag))
	_, fromEnv := resolveLine(t, "")
	return map[string]error{"--" + flag: fromFlag, flag + " in f.yaml:1": fromFile, EnvName(flag): fromEnv}
}

func TestAValueGetsTheSameChecksFromEveryOrigin(t *testing.T) {
	t.Chdir(t.TempDir())
	for value, cause := range map[string]string{
		`"/vol"`: "quote", "'/vol'": "quote", "“/vol”": "quote", "/vol\r": "line break", "/vol ": "space",
		"~/vol": "not expanded", "/${VOL}": "not expanded", "": "blank", " ": "blank", "\r": "blank",
	} {
		for _, flag := range []string{"audit-log", "from", "to"} {
			for origin, err := range fromEachOrigin(t, flag, value) {
				if err == nil || !strings.HasPrefix(err.Error(), origin) || !strings.Contains(err.Error(), cause) {
					t.Errorf("%q in %s gives %v", value, origin, err)
				}
			}
		}
	}
}

func TestHarmlessValuesPassFromEveryOrigin(t *testing.T) {
	t.Chdir(t.TempDir())
	// A node that has its data under a mistaken name must not be led to an empty directory.
	if err := os.MkdirAll(`"/vol"`, 0o700); err != nil {
		t.Fatal(err)
	}
	for _, c := range [][2]string{
		{"data", `"/vol"`}, {"data", "Bob's data"}, {"to", "s3://bucket/a"}, {"join", ""}, {"label", ""},
	} {
		for origin, err := range fromEachOrigin(t, c[0], c[1]) {
			if err != nil {
				t.Errorf("%q in %s gives %v", c[1], origin, err)
			}
		}
	}
}

func TestNoPartOfAValueMayBeBlank(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, file := range []string{"audit-log:", "audit-log: ~", "audit-log: []", "from: []", "from: [a, null]"} {
		if _, err := resolveLine(t, file); err == nil || !strings.Contains(err.Error(), "blank") {
			t.Errorf("%q gives %v", file, err)
		}
	}
	if _, err := resolveLine(t, "", "--from", "", "--from", "a"); err == nil {
		t.Error("a list loses an item")
	}
}

func TestAnEmptyVariableIsUnsetWhereThatDropsNothing(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("FLOTILLA_DATA", "")
	t.Setenv("FLOTILLA_AUDIT_LOG", "")
	s, err := resolveLine(t, "audit-log: audit")
	if err != nil || s.Text("audit-log") != "audit" || s.Given("data") {
		t.Errorf("%+v, %v", s, err)
	}
}
