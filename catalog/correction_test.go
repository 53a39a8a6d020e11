package catalog

import (
	"testing"

	"flotilla/internal/format/level"
)

func TestOnlyACorrectionLowersARevocation(t *testing.T) {
	at := func(seconds uint64) Revocation {
		return Revocation{Kind: RevokedKeyspace, Name: "a", At: seconds, Until: 900}
	}
	correct := CorrectRevocation{Name: "a", From: 500, To: 100}
	c, _ := atLevel(t, level.Version10)
	wantOutcomes(t, apply(t, c, 1, Revoke{at(500)}, correct), Done, RefusedInvalid)

	c, path := atLevel(t, level.Version11)
	wantOutcomes(t, apply(t, c, 1, Revoke{at(500)}, Revoke{at(100)}, correct), Done, Unchanged, Done)
	// A copy of the command that arrives late must not undo the next revocation.
	wantOutcomes(t, apply(t, c, 1, Revoke{at(200)}, correct), Done, Unchanged)
	r, _ := c.View().FindRevocation(RevokedKeyspace, "a")
	if r.At != 200 || r.CanBeUndone() || !r.Corrects(at(500)) || r.Corrects(at(499)) {
		t.Errorf("the revocation is %+v", r)
	}
	wantRoundTrips(t, c, path)
}
