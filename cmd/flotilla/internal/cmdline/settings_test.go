package cmdline

import (
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestARefusedDurationNamesOnlyAcceptedOnes(t *testing.T) {
	refusal := func(value string) error {
		s := Settings{All: []Setting{{Name: "wait", Value: value}}}
		s.Duration("wait", time.Millisecond, time.Second)
		return s.Err()
	}
	text := refusal("soon").Error()
	named := regexp.MustCompile(`[0-9]+[a-z]+`).FindAllString(text, -1)
	if len(named) == 0 {
		t.Errorf("no duration is named in %q", text)
	}
	for _, value := range named {
		if err := refusal(value); err != nil {
			t.Error(err)
		}
	}
}

func TestAnUnknownUnitIsNamedAsTheCause(t *testing.T) {
	s := Settings{All: []Setting{{Name: "keep", Value: "7 Days"}, {Name: "rate", Value: "1MiB/sec"}}}
	s.Duration("keep", time.Hour, 1000*time.Hour)
	s.Bytes("rate", 1<<10, 1<<30)
	if text := s.Err().Error(); strings.Count(text, "the unit is unknown") != 2 || strings.Contains(text, "from") {
		t.Error(text)
	}
}
