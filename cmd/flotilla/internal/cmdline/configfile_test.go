package cmdline

import (
	"context"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

// resolveLine returns the settings of a command with one flag of each kind. file is the text of its
// configuration file.
func resolveLine(t *testing.T, file string, args ...string) (got *Settings, err error) {
	t.Helper()
	if err := os.WriteFile("f.yaml", []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	app := &cli.App{Name: "flotilla", Writer: io.Discard, ErrWriter: io.Discard, Commands: []*cli.Command{{
		Name: "probe",
		Flags: []cli.Flag{
			Text("label", "none", "a `LABEL`"),
			Text("data", "", "a `DIR`"),
			Text("listen", "", "a `HOST:PORT`"),
			Text("join", "", "some `h:p[,h:p]`"),
			Text("audit-log", "", "a `DIR`"),
			Text("from", "", "some `DIR[,DIR]`"),
			Text("to", "", "a `LOCATION`"),
			Toggle("debug", "a toggle"),
			ConfigFlag(),
		},
		Action: Action(func(_ context.Context, s *Settings) error {
			got = s
			return nil
		}),
	}}}
	_, err = Run(t.Context(), app, append([]string{"flotilla", "probe", "--config", "f.yaml"}, args...))
	return got, err
}

func TestAFlagOfOneValueRefusesAListOrMapping(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, flag := range []string{"label", "data", "debug"} {
		for _, value := range []string{
			"[2:monday, 3:tuesday]", "\n- a\n- b", "[a, a]", "[a, null]", "[[a, b]]",
			"{2: monday}", "\n  2: monday", "\n- 2: monday",
		} {
			_, err := resolveLine(t, flag+": "+value)
			want := flag + " in f.yaml:1: it takes one value, and not a list or mapping"
			if err == nil || err.Error() != want {
				t.Errorf("%s: %q gives %v", flag, value, err)
			}
		}
	}
}

// A node that has taken a list for its directory must not be led to an empty one.
func TestARefusedListNamesTheDirectoryThatWasMadeOfIt(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir("a,b", 0o700); err != nil {
		t.Fatal(err)
	}
	_, err := resolveLine(t, "data: [a, b]")
	if refusal, ok := err.(*UsageError); !ok || !strings.Contains(refusal.Hint, `data: "a,b"`) {
		t.Errorf("got %#v", err)
	}
}

func TestOneValueAndRealListsAreAccepted(t *testing.T) {
	t.Chdir(t.TempDir())
	for line, want := range map[string]string{
		"label: [2:monday]":  "2:monday",
		"label:\n- 2:monday": "2:monday",
		"label: []":          "",
		`data: "a,b"`:        "a,b",
		"debug: [true]":      "true",
		"join: [a:1, b:1]":   "a:1,b:1",
		"join: {1: a, 2: b}": "1=a,2=b",
	} {
		flag, _, _ := strings.Cut(line, ":")
		if s, err := resolveLine(t, line); err != nil || s.Text(flag) != want {
			t.Errorf("%q is not read as %q: %v", line, want, err)
		}
	}
}

func TestAListInPlainTextIsNamedAsTheCause(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, list := range []string{"a:1,b:1", "a,b:1", "[a:1, b:1]"} {
		fromFlag, _ := resolveLine(t, "", "--listen", list)
		fromFile, _ := resolveLine(t, "listen: '"+list+"'")
		t.Setenv("FLOTILLA_LISTEN", list)
		fromEnv, _ := resolveLine(t, "")
		os.Unsetenv("FLOTILLA_LISTEN")

		for _, s := range []*Settings{fromFlag, fromFile, fromEnv} {
			s.Address("listen")
			if err := s.Err(); err == nil || !strings.Contains(err.Error(), "it takes one value") {
				t.Errorf("%q in %s gives %v", list, s.Find("listen").Where, err)
			}
		}
	}

	s, _ := resolveLine(t, "", "--join", "a:1,b")
	s.Addresses("join")
	if err := s.Err(); err == nil || strings.Contains(err.Error(), "one value") {
		t.Errorf("a wrong item of a list gives %v", err)
	}
}

func TestOnlyAYAMLListNamesAPathWithAComma(t *testing.T) {
	t.Chdir(t.TempDir())
	for line, want := range map[string]string{`from: ["a,b", c]`: "a,b|c", `from: "a,b"`: "a|b"} {
		s, err := resolveLine(t, line)
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(s.Paths("from"), "|"); got != want {
			t.Errorf("%s is read as %s", line, got)
		}
	}
}
