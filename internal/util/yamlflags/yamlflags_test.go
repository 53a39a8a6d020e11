package yamlflags

import (
	"strings"
	"testing"
)

// values maps a file to the value of its last entry.
var values = map[string]string{
	"k: >-\n  /srv\n":           "/srv",
	"k: |\n  /srv\n":            "/srv",
	"k: &a /srv":                "/srv",
	"j: &a /srv\nk: *a":         "/srv",
	"'k': !!str 010":            "010",
	`{"k": "\/\ud83d\udea2"}`:   "/\U0001f6a2",
	"%YAML 1.2\n---\nk: a":      "a",
	"# caf\xe9\nk: a # \x96":    "a",
	"k: {1: :7400, 2: b:2}":     "1=:7400,2=b:2",
	"k:\n-\ta:1":                "a:1",
	"j: a\n...\nk: b":           "b",
	"k: ~":                      "",
	"k: [a:1, b:2, ]":           "a:1,b:2",
	"k:\n- 1: a:1\n- 2: b:2":    "1=a:1,2=b:2",
	"k: a\n---\nk: b\n---\n":    "b",
	`{"k": {"1":"a", "2":"b"}}`: "1=a,2=b",
}

func TestValues(t *testing.T) {
	for text, want := range values {
		got, err := Parse("f", text)
		if last := len(got) - 1; err != nil || got[last].Key != "k" || got[last].Value != want {
			t.Errorf("%q: %+v, %v; want %q", text, got, err, want)
		}
	}
}

func TestRefusals(t *testing.T) {
	for _, c := range [][2]string{
		{"k: a\nk: b", `f:2: "k" is already set in line 1`},
		{"```yaml\nk: a", "Markdown"},
		{"j:\u00a0a\nk: b", "no-break space"},
		{"k: !env HOME", "tag !env"},
		{"k: !!binary YQ==", "tag !!binary"},
		{"<<: {k: a}", "merge"},
		{"k: caf\xe9\n", "f:1: not UTF-8"},
		{"k: 'a #\xe9'", "not UTF-8"},
		{"k: a # \x1b[0m", "f: control characters"},
		{"k:\n\t- a", "tab"},
		{"k: [::1]:7400", "needs quotes"},
		{"k: &a [*a]", "nested deeper"},
		{"k: " + strings.Repeat("[", 5000) + strings.Repeat("]", 5000), "nested deeper"},
		{"k: " + strings.Repeat("[", 20_000), "depth"},
		{"j: &a [" + strings.Repeat("xxxxxxxxx,", 400) + "]\nk: [" + strings.Repeat("*a,", 400) + "]", "aliases expand"},
	} {
		if _, err := Parse("f", c[0]); err == nil || !strings.Contains(err.Error(), c[1]) {
			t.Errorf("%.40q: %v, want %q", c[0], err, c[1])
		}
	}
}

func FuzzParse(f *testing.F) {
	for text := range values {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		entries, err := Parse("file", text)
		if err != nil && !strings.HasPrefix(err.Error(), "file:") {
			t.Errorf("the file is not named: %v", err)
		}
		for _, e := range entries {
			if len(e.Value) > MaxBytes || e.Line < 1 {
				t.Errorf("%d bytes in line %d", len(e.Value), e.Line)
			}
		}
	})
}

func TestFormsOfYAML12(t *testing.T) {
	got, err := Parse("f", `a: "x\/y\\/z"`+"\nb: [:7400, :7401]\n"+`c: '[:1] \/'`)
	if err != nil || got[0].Value != `x/y\/z` || got[1].Value != ":7400,:7401" || got[2].Value != `[:1] \/` {
		t.Fatalf("%+v, %v", got, err)
	}
}

func TestMisindentedLineIsNamed(t *testing.T) {
	for _, text := range []string{
		"keyspaces:\n  - name: a\n   quota: 1Gi\n  - name: b\n",
		"keyspaces:\r\n  - name: a\r\n  quota: 1Gi",
		"keyspaces:\n- name: a\n quota: 1Gi\n\n# b\n- name: b\n",
		"keyspaces:\n- name: a\n    quota: 1Gi\n",
	} {
		if _, err := Documents("f", text); err == nil || !strings.Contains(err.Error(), "line 3") {
			t.Errorf("%q: %v", text, err)
		}
	}
}
