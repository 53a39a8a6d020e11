package server

import (
	"context"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/quictransport/pki"
)

func TestStatusHasTheFindingsOfItsConfig(t *testing.T) {
	refused := protocol.Finding{Level: protocol.LevelFault, Code: "growth_refused", Text: "short"}
	s := serverOver(keyspaceHost{&fakeHost{id: 1, b: newBackend(1)}, nil}, Config{
		Findings: func() []protocol.Finding { return []protocol.Finding{refused} },
	})
	if st := s.survey(); st.Verdict != protocol.Degraded || !slices.Contains(st.Findings, refused) {
		t.Errorf("%s, %v", st.Verdict, st.Findings)
	}
	orFatal(t, s.Close(context.Background()))
}

// The largest keyspace is refused while gigabytes are still free, so no alert on free space can
// replace this.
func TestRefusedGrowthHasAMetric(t *testing.T) {
	for want, code := range []string{"etcd_host", "growth_refused"} {
		registry := prometheus.NewRegistry()
		registry.MustRegister(keyspaceCollector{
			figures:  func() []protocol.KeyspaceStatus { return []protocol.KeyspaceStatus{{Name: "a"}} },
			findings: func() []protocol.Finding { return []protocol.Finding{{Code: code}} },
		})
		page := httptest.NewRecorder()
		metricsPage := promhttp.HandlerFor(registry, promhttp.HandlerOpts{})
		metricsPage.ServeHTTP(page, httptest.NewRequest("GET", "/metrics", nil))
		if !strings.Contains(page.Body.String(), fmt.Sprintln("\nflotilla_keyspaces_growth_refused", want)) {
			t.Errorf("with the finding %s, want %d in:\n%s", code, want, page.Body)
		}
	}
}

func noNames(flotilla.GroupID) string { return "" }

func TestADiskFaultHasANextStep(t *testing.T) {
	var now time.Time
	for fault, want := range map[error]string{syscall.ENOSPC: "enlarge", flotilla.ErrReverted: "admit it"} {
		got := findingsOf(1, flotilla.Health{Disk: fault}, 0, pki.Expiry{At: now.AddDate(1, 0, 0)}, now, noNames)
		if len(got) != 1 || !strings.Contains(got[0].Next, want) {
			t.Errorf("%v: %v, want a step with %q", fault, got, want)
		}
	}
}

func TestAMissingVoteOnAFillingDiskPointsToTheDisk(t *testing.T) {
	var now time.Time
	for _, c := range []struct {
		free           int64
		filling, short bool
	}{{100 << 20, false, true}, {8 << 30, true, true}, {8 << 30, false, false}, {-1, false, false}} {
		got := findingsOf(
			1,
			flotilla.Health{Rebuilding: []flotilla.GroupID{4}, Filling: c.filling},
			c.free,
			pki.Expiry{At: now.AddDate(1, 0, 0)},
			now,
			noNames,
		)
		last := got[len(got)-1]
		if last.Code != "rebuilding" || strings.Contains(last.Next, "disk space") != c.short {
			t.Errorf("%+v: %+v", c, last)
		}
	}
}

func TestReplicasThatDifferAreFindings(t *testing.T) {
	var now time.Time
	health := flotilla.Health{
		Disputed: []flotilla.GroupID{4},
		Diverged: []flotilla.GroupID{5},
		Spared:   []flotilla.GroupID{6},
	}
	var got []string
	for _, f := range findingsOf(1, health, -1, pki.Expiry{At: now.AddDate(1, 0, 0)}, now, noNames) {
		got = append(got, f.Level+" "+f.Code+" "+f.Text[strings.LastIndex(f.Text, "group"):])
	}
	want := []string{
		"fault replicas_disagree group 4", "fault replica_outvoted group 6", "warning replica_diverged group 5",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
