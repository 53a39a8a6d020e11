package link

import (
	"strings"
	"testing"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/server/link/source"
)

func TestLossIsJudgedByAllVotersAndMembers(t *testing.T) {
	kinds := map[rune]source.Kind{
		'+': "",
		'-': source.Unreachable,
		'c': source.Credentials,
		'n': source.NoLeader,
		's': source.Suspended,
		'r': source.Replaced,
		'f': source.Failed,
	}
	whole := coverage{Members: 3, Named: 3}
	for _, c := range []struct {
		views           string // a word for each voter, with a letter for each URL
		coverage        coverage
		strict, ignored CheckResult
	}{
		{"--- --- ---", whole, Passed, Passed},
		{"--- --- --+", whole, Failed, Failed},
		{"rrr --- +--", whole, Failed, Failed},
		{"s-- -+- ---", whole, Failed, Failed},
		{"", whole, Failed, Failed},
		{"--- -c- ---", whole, Failed, Warned},
		{"--- -f- ---", whole, Failed, Warned},
		{"-n- -c- ---", whole, Warned, Warned},
		{"n-- -c- ---", whole, Failed, Warned},
		{"rrr rrr rrr", whole, Warned, Warned},
		{"s c -", coverage{Members: 3, Named: 1}, Warned, Warned},
		{"n n n", coverage{Members: 3, Named: 1}, Failed, Warned},
		{"-- --", coverage{Members: 3, Named: 2}, Passed, Passed},
		{"-- --", coverage{Members: 5, Named: 2}, Failed, Warned},
		{"-----", coverage{Members: 100, Named: 5}, Passed, Passed},
		{"- -", coverage{}, Failed, Warned},
		{"-- --", coverage{}, Warned, Warned},
	} {
		var s surveyResult
		for i, word := range strings.Fields(c.views) {
			v := voterView{node: flotilla.NodeID(i + 1)}
			for _, letter := range word {
				v.Answers = append(v.Answers, source.Answer{Kind: kinds[letter]})
			}
			s.endpoints, s.views = strings.Split(word, ""), append(s.views, v)
		}
		strict := s.judgeLoss(c.coverage, false, ordinaryAdvice)
		ignored := s.judgeLoss(c.coverage, true, ordinaryAdvice)
		if strict.Verdict != c.strict || ignored.Verdict != c.ignored {
			t.Errorf("%q with %v: got %v and %v, want %s and %s",
				c.views, c.coverage, strict, ignored, c.strict, c.ignored)
		}
	}
}

// A link that version 0.4 has made keeps such options until its runner learns more.
func TestOptionsWithoutCoverageAreThoseOfVersion04(t *testing.T) {
	const stored = "\x93\xa0\x00\xc3"
	state := leaderStateOf(linkwire.Link{Options: []byte(stored)})
	again := leaderStateCodec.Marshal(&state)
	if state != (leaderState{Flotilla: true}) || string(again) != stored {
		t.Errorf("read %+v, and wrote %q", state, again)
	}
}
