//go:build integration

package standby_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/quictransport/pki"
)

// awaitSteps waits until the findings with these codes advise exactly the wanted steps, each given
// as CODE/STEP.
func (s *site) awaitSteps(codes []string, want ...string) {
	s.t.Helper()
	s.within(time.Minute, fmt.Sprint("the steps ", want), func() bool {
		status, err := s.admin.Survey(s.ctx())
		s.ok(status, err)
		var got []string
		for _, f := range status.Findings {
			if slices.Contains(codes, f.Code) {
				got = append(got, f.Code+"/"+f.Facts.Step)
			}
		}
		slices.Sort(got)
		return slices.Equal(got, want)
	})
}

func TestAdviceFollowsTheFailover(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		codes := []string{"keyspace_suspended", "source_unfenced", "source_unreachable"}
		a.apply("keyspaces: [{name: default, suspended: true}]")
		b.apply("%s", a.declaration(""))
		b.awaitSteps(codes, "keyspace_suspended/resume_at_source")

		a.stop()
		b.awaitSteps(codes, "keyspace_suspended/resume_at_source", "source_unreachable/fail_over")
		b.switchOver(ops.SwitchRequest{SourceLost: true, IgnoreWriters: true}, "default")
		b.awaitSteps(codes, "keyspace_suspended/resume", "source_unfenced/finish_all", "source_unreachable/check_site")
	})
}

// The former source becomes a copy, which has other ids. That is the way back, and no problem.
func TestTheWayBackReportsNoReplacedSource(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		b.apply("%s", a.declaration(""))
		b.awaitCopies("default")
		b.switchOver(ops.SwitchRequest{IgnoreWriters: true}, "default")
		a.apply("%s", b.declaration(""))
		isReplaced := func(finding string) bool { return strings.HasPrefix(finding, "source_replaced") }
		for range 150 {
			if found := b.findings(); slices.ContainsFunc(found, isReplaced) {
				t.Fatalf("the findings are %q", found)
			}
			time.Sleep(200 * time.Millisecond)
		}
		a.awaitCopies("default")
	})
}

// The links of a declaration stay when it ends, and status then advises `follow --from URLS`.
func TestPlainURLsCorrectTheLinkOfAnEndedDeclaration(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("prod")
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies("prod")
		b.apply("standby: none")

		link, err := ops.ShowLink.Call(b.ctx(), b.admin, ops.KeyspaceRequest{Keyspace: "prod"})
		b.ok(link, err)
		link.Source.Endpoints = []string{a.URL(1)}
		b.ok(ops.Follow.Call(b.ctx(), b.admin, ops.FollowRequest{Keyspace: "prod", Source: link.Source}))
		link, err = ops.ShowLink.Call(b.ctx(), b.admin, ops.KeyspaceRequest{Keyspace: "prod"})
		if want := a.URL(1) + "/keyspace/prod"; err != nil || !slices.Equal(link.Source.Endpoints, []string{want}) {
			t.Errorf("the link is %+v (%v), want the URL %s", link, err, want)
		}
	})
}

// Status advises this command at a fenced site, whichever node then gets it.
func TestTheWayBackWorksAtADrainedNode(t *testing.T) {
	twoSites(t, 2, 1, func(t *testing.T, a, b *site) {
		b.apply("%s", a.declaration(""))
		b.awaitCopies("default")
		b.switchOver(ops.SwitchRequest{IgnoreWriters: true}, "default")
		a.ok(nil, a.admin.DrainNode(a.ctx(), 2))
		settle()

		drained, err := client.Direct(a.NativeConfig(2, pki.AllRights()))
		a.ok(drained, err)
		defer drained.Close()
		source := ops.Source{Endpoints: []string{b.URL(1) + "/keyspace/default"}, Credentials: b.StandbyCredentials()}
		a.ok(ops.Follow.Call(a.ctx(), drained, ops.FollowRequest{Keyspace: "default", Source: source}))
		a.awaitSteps([]string{"keyspace_fenced"})
	})
}
