package cmdline

import (
	"regexp"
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
