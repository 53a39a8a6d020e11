package upstream

import (
	"maps"
	"testing"
)

func TestParse(t *testing.T) {
	log := "before any test\n" +
		"\x16=== RUN   TestA\n" +
		"\x16=== RUN   TestA/one\n" +
		"refused\n" +
		"\x16--- FAIL: TestA/one (0.00s)\n" +
		"\x16=== NAME  TestA\n" +
		"\x16--- FAIL: TestA (0.00s)\n" +
		"\x16=== NAME  \n" +
		"between tests\n" +
		"\x16=== RUN   TestHangs\n"
	want := Results{
		"TestA":           {Fail, ""},
		"TestA/one":       {Fail, "refused\n"},
		"TestHangs":       {},
		"TestNeverBegins": {},
	}
	if got := Parse(log, []string{"TestA", "TestHangs", "TestNeverBegins"}); !maps.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestListIsCheckedBothWays(t *testing.T) {
	list := []Difference{{Tests: []string{"A"}, Subtests: "^listed", Outcome: Fail, Says: "refused"}}
	passed, failed := Result{Pass, ""}, Result{Fail, "refused"}
	for name, c := range map[string]struct {
		change             func(Results)
		mismatches, unused int
	}{
		"as listed":               {func(Results) {}, 0, 0},
		"a listed test passes":    {func(r Results) { r["A"], r["A/listed"] = passed, passed }, 1, 0},
		"a listed sibling passes": {func(r Results) { r["A/listed_too"] = passed }, 1, 0},
		"a listed test is gone":   {func(r Results) { r["A"] = passed; delete(r, "A/listed") }, 0, 1},
		"another reason":          {func(r Results) { r["A/listed"] = Result{Fail, "timed out"} }, 1, 0},
		"an unlisted test fails":  {func(r Results) { r["A/other"] = failed }, 1, 0},
		"only the parent fails":   {func(r Results) { r["B"], r["B/a"] = failed, passed }, 1, 0},
		"a subtest is skipped":    {func(r Results) { r["B/a"] = Result{Skip, ""} }, 1, 0},
		"a test never ends":       {func(r Results) { r["B"], r["B/a"] = Result{}, passed }, 1, 0},
	} {
		results := Results{"A": {Fail, ""}, "A/listed": failed, "B": passed}
		c.change(results)
		if got := results.mismatches(list); len(got) != c.mismatches {
			t.Errorf("%s: got %q, want %d mismatches", name, got, c.mismatches)
		}
		if got := results.unused(list); len(got) != c.unused {
			t.Errorf("%s: got %q, want %d unused entries", name, got, c.unused)
		}
	}
}
