//go:build integration

package standby_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/quictransport/pki"
)

// followByHand is `keyspace follow default`, with another site as the source.
func (s *site) followByHand(other *site) error {
	source := ops.Source{
		Endpoints:   []string{other.URL(1) + "/keyspace/default"},
		Credentials: other.StandbyCredentials(),
	}
	_, err := ops.Follow.Call(s.ctx(), s.admin, ops.FollowRequest{Keyspace: "default", Source: source})
	return err
}

// wantHealthyWith checks that the verdict is healthy, and which of the findings that tell of a
// keyspace without writes the site has.
func (s *site) wantHealthyWith(want ...string) {
	s.t.Helper()
	status, err := s.admin.Survey(s.ctx())
	s.ok(status, err)
	var got []string
	for _, f := range status.Findings {
		if f.Code == "keyspace_fenced" || f.Code == "standby_conflict" {
			got = append(got, f.Code)
		}
	}
	if status.Verdict != protocol.Healthy || !slices.Equal(got, want) {
		s.t.Errorf("the verdict is %s with %+v, want healthy with %q", status.Verdict, status.Findings, want)
	}
}

// wantFault checks that the verdict is degraded, because of one finding with this code.
func (s *site) wantFault(code string) {
	s.t.Helper()
	status, err := s.admin.Survey(s.ctx())
	s.ok(status, err)
	isFault := func(f protocol.Finding) bool {
		return f.Code == code && f.Level == protocol.LevelFault && strings.Contains(f.Text, "neither side")
	}
	if status.Verdict != protocol.Degraded || !slices.ContainsFunc(status.Findings, isFault) {
		s.t.Errorf("the verdict is %s with %+v, want the fault %s", status.Verdict, status.Findings, code)
	}
}

// wantWriteRefused checks that a put fails for the given reason.
func (s *site) wantWriteRefused(reason string) {
	s.t.Helper()
	err := s.put(s.certificate(pki.AllRights()), "default", "probe")
	if !strings.Contains(fmt.Sprint(err), reason) {
		s.t.Errorf("a put gives %v, want a refusal with %q", err, reason)
	}
}

// outlastAlertDelay waits as long as a finding must stay before the alert FlotillaFinding fires.
func outlastAlertDelay() { time.Sleep(5 * time.Minute) }

// In each case b takes over from a, and is then restored.
func TestACopyWhoseSourceTakesNoWritesIsAFault(t *testing.T) {
	const (
		fenced    = "corrupt cluster"
		following = "follows a source"
	)
	takeOver := ops.SwitchRequest{IgnoreWriters: true}

	t.Run("to before the failover", func(t *testing.T) {
		twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
			b.apply("%s", a.declaration(""))
			b.awaitCopies("default")
			snapshot := b.saved()
			b.switchOver(takeOver, "default")
			b = b.restoredFrom(snapshot)
			a.wantHealthyWith("keyspace_fenced")
			outlastAlertDelay()

			a.wantHealthyWith("keyspace_fenced")
			b.wantFault("source_moved")
			a.wantWriteRefused(fenced)
			b.wantWriteRefused(following)
		})
	})

	// Nothing is fenced here, but each side follows the other.
	t.Run("to before the failover, after the way back", func(t *testing.T) {
		twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
			b.ok(nil, b.followByHand(a))
			// A link in the wrong direction does not make two followers. That takes the restore.
			if err := a.followByHand(b); !strings.Contains(fmt.Sprint(err), "a follower itself") {
				t.Fatalf("a link to the follower gives %v", err)
			}
			snapshot := b.saved()
			b.switchOver(takeOver, "default")
			a.ok(nil, a.followByHand(b))
			b = b.restoredFrom(snapshot)
			outlastAlertDelay()

			a.wantHealthyWith() // its source follows the keyspace that it has replaced
			b.wantFault("source_replaced")
			a.wantWriteRefused(following)
			b.wantWriteRefused(following)
		})
	})

	// This is the control: keyspace_fenced does not stay, and one site takes writes.
	t.Run("to after the failover", func(t *testing.T) {
		twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
			b.ok(nil, b.followByHand(a))
			b.switchOver(takeOver, "default")
			snapshot := b.saved()
			a.wantHealthyWith("keyspace_fenced")
			a.ok(nil, a.followByHand(b))
			b = b.restoredFrom(snapshot)
			outlastAlertDelay()

			a.wantHealthyWith()
			b.wantHealthyWith()
			a.wantWriteRefused(following)
			b.ok(nil, b.put(b.certificate(pki.AllRights()), "default", "probe"))
		})
	})
}
