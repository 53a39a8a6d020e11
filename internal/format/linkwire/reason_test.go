package linkwire

import (
	"strings"
	"testing"
)

// A runner that took a shortened reason for another one would record it again without end.
func TestLinkKnowsAReasonThatItHasShortened(t *testing.T) {
	reason := strings.Repeat("ä", maxReason)
	switched := Link{State: Switched, Attempt: 1}
	l, err := switched.After(Change{Step: Breach, Attempt: 1, Cause: "cause", Reason: reason}, 1)
	if err != nil {
		t.Fatal(err)
	}
	if !l.HasCause("cause", reason) {
		t.Errorf("the link does not know the reason that it has stored as %q", l.Reason)
	}
	if l.HasCause("other", reason) || l.HasCause("cause", "other") {
		t.Error("the link takes another cause or reason for its own")
	}
}
