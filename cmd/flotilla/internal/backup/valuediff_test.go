package backup

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/internal/format/mvccwire"
)

func describeValues(then, now string) string {
	return describeVersions(
		version{"then", mvccwire.KeyValue{ModRevision: 2, Value: []byte(then)}},
		version{"now", mvccwire.KeyValue{ModRevision: 3, Value: []byte(now)}})
}

// numbered joins n items, which are format with their numbers.
func numbered(format string, n int) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, format, i)
	}
	return text.String()
}

func TestDifferenceOfValues(t *testing.T) {
	lines, euros, zeros := numbered("host%d: up\n", 60), strings.Repeat("€", 400), strings.Repeat("\x00", 300)
	edit := func(text string, pairs ...string) string { return strings.NewReplacer(pairs...).Replace(text) }
	for name, test := range map[string]struct{ then, now, want string }{
		"short": {"a", "b\x1b", `
    then: a
    now: "b\x1b"`},
		"two lines": {lines, edit(lines, "host9: up", "host9: down", "host50: up", "host50: \x1b[2J"), `
    at line 10
      then: host9: up
      now: host9: down
    at line 51
      then: host50: up
      now: "host50: \x1b[2J"`},
		"a new line": {lines, edit(lines, "host9:", "# new\nhost9:"), `
    at line 10
      now: # new`},
		"the last line feed": {lines, lines[:len(lines)-1], `
    at line 60
      then: host59: up
      now: host59: up (no line feed at the end)`},
		"within a character": {euros + "€" + euros, euros + "₭" + euros, `
    at byte 1179
      then: ...€€€€€€€€€€€€€€€€...
      now: ...€€€€€€€₭€€€€€€€€...`},
		"binary": {"\xff" + zeros, "\xfe" + zeros, `
    at byte 0
      then: "\xff` + strings.Repeat(`\x00`, contextBytes) + `"...
      now: "\xfe` + strings.Repeat(`\x00`, contextBytes) + `"...`},
	} {
		if got := describeValues(test.then, test.now); got != test.want {
			t.Errorf("%s: %s\nwant: %s", name, got, test.want)
		}
	}
}

func TestDifferenceShowsMoreChangesThanOneSearchFinds(t *testing.T) {
	for _, format := range []string{"line %d: up\n", `"field%d":"up",`} {
		items := make([]string, 50_000)
		for i := range items {
			items[i] = fmt.Sprintf(format, i)
		}
		then := strings.Join(items, "")
		for i := 0; i < len(items); i += 250 {
			items[i] = strings.Replace(items[i], "up", "DOWN", 1)
		}
		got := describeValues(then, strings.Join(items, ""))
		if n := strings.Count(got, "DOWN"); n != 200 || strings.Contains(got, "more") {
			t.Errorf("%q: %d of 200 changes are shown in %d bytes", format, n, len(got))
		}
	}
}

func TestDifferenceSaysHowMuchItLeavesOut(t *testing.T) {
	random := rand.NewChaCha8([32]byte{})
	noise := func() string {
		value := make([]byte, 1<<20)
		_, _ = random.Read(value) // It never fails.
		return string(value)
	}
	lines := numbered("%d "+strings.Repeat(".", 100)+" up\n", 700)
	for want, got := range map[string]string{
		"KiB more)":                   describeValues(noise(), noise()),
		"not shown: 200 more changes": describeValues(lines, strings.ReplaceAll(lines, "up", "down")),
		"... (100 B more)":            shorten(bytes.Repeat([]byte("x"), 300), 200),
	} {
		hasControls := slices.ContainsFunc(strings.Split(got, "\n"), func(line string) bool { return escape.Line(line) != line })
		if !strings.Contains(got, want) || len(got) > 2*shownBytes || hasControls {
			t.Errorf("want %q in %d bytes that end with %q", want, len(got), got[max(len(got)-200, 0):])
		}
	}
}

// If the parts turn one value into the other, then no change lies outside them.
func TestChangedPartsCoverEveryChange(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	text := func(n int) (b []byte) {
		for range n {
			b = append(b, []string{"a", "b", "cd", ",", "\n", "€", " "}[random.IntN(7)]...)
		}
		return b
	}
	for range 300 {
		a := text(random.IntN(3000))
		b := slices.Clone(a)
		for range random.IntN(80) {
			at := random.IntN(len(b) + 1)
			b = slices.Replace(b, at, min(at+random.IntN(5), len(b)), text(random.IntN(5))...)
		}
		if random.IntN(2) == 0 {
			b = bytes.ToValidUTF8(b, nil)
		}

		var rebuilt []byte
		done := 0
		for _, p := range changedParts(a, b) {
			rebuilt, done = slices.Concat(rebuilt, a[done:p.Start], b[p.ReplStart:p.ReplEnd]), p.End
		}
		rebuilt = append(rebuilt, a[done:]...)
		if !bytes.Equal(rebuilt, b) {
			t.Fatalf("the parts turn %q into %q, want %q", a, rebuilt, b)
		}
		if describeValues(string(a), string(b)) == "" {
			t.Fatalf("no difference is shown between %q and %q", a, b)
		}
	}
}
