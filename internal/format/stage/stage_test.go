package stage

import (
	"strings"
	"testing"
)

func TestRowDecidesTheStage(t *testing.T) {
	for _, c := range []struct {
		row  Row
		want Stage
	}{
		{Row{ID: 7}, None},
		{Row{ID: 7, Deleted: true}, Deleted},
		{Row{ID: 7, Name: "a"}, Live},
		{Row{ID: 7, Name: "a", Suspended: true}, Live},
		{Row{ID: 7, Name: "a-deleted-7", Suspended: true}, Live},
		{Row{ID: 7, Name: "a-replaced-7", FormerName: "a"}, Live},
		{Row{ID: 7, Name: "a-restoring-abcdef", Until: 1, Suspended: true}, Building},
		{Row{ID: 7, Name: "a-restoring-abcdef", Until: Forever, Suspended: true}, Abandoned},
		{Row{ID: 7, Name: "a-replaced-7", FormerName: "a", Until: 1, Suspended: true}, Replaced},
		{Row{ID: 7, Name: "a-replaced-7", FormerName: "a", Until: Forever, Suspended: true}, Kept},
		{Row{ID: 7, Name: "a-deleted-7", FormerName: "a", Until: Forever, Suspended: true}, Kept},
		{Row{ID: 7, Name: "a-replaced-7", FormerName: "a", Until: 1}, Resumed},
		{Row{ID: 7, Name: "a-deleted-7", FormerName: "a", Until: 1, Suspended: true}, Deleting},
	} {
		if got := Of(c.row); got != c.want || Parse(got.String()) != got || OfNumber(uint64(got)) != got {
			t.Errorf("%+v is %q, want %q", c.row, got, c.want)
		}
	}
}

func TestTemporaryNamesOfLongNamesAreValid(t *testing.T) {
	for _, name := range []string{"a", strings.Repeat("x", 63), "a" + strings.Repeat("-", 61) + "z"} {
		successor := NewSuccessorName(name)
		if !MayBeSuccessorOf(successor, name) || MayBeSuccessorOf(successor, "b") {
			t.Errorf("%s is not known as the successor of %s alone", successor, name)
		}
		for _, temporary := range []string{successor, WithSuffix(name, ReplacedSuffix(1<<63-1))} {
			if len(temporary) > longestName || strings.Contains(temporary, "--") || !MayBeTemporary(temporary) {
				t.Errorf("%s becomes %s", name, temporary)
			}
		}
	}
}

func TestGuessTakesOnlyExactSuffixes(t *testing.T) {
	for name, want := range map[string]Stage{
		"a-replaced-7":        Replaced,
		"a-deleted-7":         Deleting,
		"a-restoring-abcdef":  Building,
		"a-replaced-8":        Live,
		"photo-restoring-app": Live,
	} {
		if got, _ := Guess(name, 7); got != want {
			t.Errorf("%s is %v, want %v", name, got, want)
		}
	}
}
