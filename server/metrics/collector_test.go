package metrics_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"flotilla"
	"flotilla/quictransport/pki"
	"flotilla/server/metrics"

	"github.com/prometheus/client_golang/prometheus"
)

// null is a state machine that forgets. It fails on a command that is not empty.
type null struct{}

func (null) Apply(batch []flotilla.Command) ([][]byte, error) {
	if len(batch[0].Data) > 0 {
		return nil, errors.New("broken")
	}
	return make([][]byte, len(batch)), nil
}

func (null) Query([]byte) ([]byte, error) { return nil, nil }

// TestNamesScriptsRelyOn: the metrics of docs/reference/interfaces.md exist, count, and none has a
// label per group.
func TestNamesScriptsRelyOn(t *testing.T) {
	host := openNode(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	for range 10 {
		if _, err := host.Group(1).Propose(ctx, nil); err != nil {
			t.Fatal(err)
		}
	}

	if _, err := host.Group(9).Propose(ctx, nil); err == nil {
		t.Fatal("a group that is not there took a command")
	}
	for host.DiskUsage().Log == 0 && ctx.Err() == nil { // each call waits for the first measurement
	}

	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(metrics.New(host))
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}

	got := map[string]float64{}
	for _, f := range families {
		for _, m := range f.Metric {
			key := f.GetName()
			for _, l := range m.Label {
				if l.GetName() == "group" {
					t.Errorf("%s has a label per group", key)
				}
				key += "," + l.GetName() + "=" + l.GetValue()
			}
			got[key] = m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
		}
	}

	for name, minimum := range map[string]float64{
		"flotilla_upgrade_level":                                     5,
		"flotilla_upgrade_top_level":                                 10,
		"flotilla_limit_used_ratio,limit=nodes":                      1.0 / 128,
		"flotilla_up":                                                1,
		"flotilla_epoch":                                             1,
		"flotilla_fence_refused_frames_total":                        0,
		"flotilla_turns_total":                                       10,
		"flotilla_turn_seconds":                                      10,
		"flotilla_log_fdatasyncs_total":                              20,
		"flotilla_proposals_total,outcome=applied":                   10,
		"flotilla_proposals_total,outcome=not_applied":               1,
		"flotilla_proposals_total,outcome=unknown":                   0,
		"flotilla_snapshot_sent_bytes_total":                         0,
		"flotilla_snapshot_installed_total":                          0,
		"flotilla_leader_groups":                                     3,
		"flotilla_snapshot_transfers,direction=in":                   0,
		"flotilla_snapshot_transfers_left_bytes,direction=out":       0,
		"flotilla_transport_frames_total,direction=out,lane=control": 0,
		"flotilla_transport_frames_total,direction=in,lane=append":   0,
		"flotilla_commit_seconds":                                    10,
		"flotilla_log_sync_seconds":                                  10,
		"flotilla_disk_used_bytes,kind=log":                          1,
		"flotilla_disk_used_bytes,kind=catalog":                      1,
		"flotilla_disk_used_bytes,kind=snapshots":                    0,
		"flotilla_disk_used_bytes,kind=keyspaces":                    0,
		"flotilla_leaderless_groups":                                 0,
		"flotilla_short_groups":                                      0,
		"flotilla_checks_total,outcome=outvoted":                     0,
		"flotilla_diverged_replicas":                                 0,
		"flotilla_disputed_groups":                                   0,
		"flotilla_outvoted_replicas":                                 0,
		"flotilla_errors_total,kind=overloaded":                      0,
		"flotilla_transport_closed_total,reason=silence":             0,
		"flotilla_quarantined_groups":                                0,
		"flotilla_pending_groups":                                    0,
		"flotilla_certificate_expiry_seconds":                        float64(time.Now().Unix()),
	} {
		if value, found := got[name]; !found || value < minimum {
			t.Errorf("%s is %v (found %v), want %v at least", name, value, found, minimum)
		}
	}
}

func TestUnregisterAfterErrorsAndClose(t *testing.T) {
	host, registry := openNode(t), prometheus.NewPedanticRegistry()
	c := metrics.New(host)
	registry.MustRegister(c)
	absent := prometheus.NewGauge(prometheus.GaugeOpts{Name: "flotilla_authority_expiry_seconds"})
	if registry.Register(absent) == nil {
		t.Error("the collector describes only the metrics that it has now")
	}
	if _, err := host.Group(1).Propose(t.Context(), make([]byte, 9<<20)); err == nil {
		t.Fatal("an oversized command was taken")
	}
	_, err := registry.Gather()
	fatal(t, err)
	fatal(t, host.Close(t.Context()))
	if !registry.Unregister(c) {
		t.Error("the collector stays registered")
	}
}

func TestReplicaOutOfServiceMakesItsGroupShort(t *testing.T) {
	host, registry := openNode(t), prometheus.NewRegistry()
	registry.MustRegister(metrics.New(host))
	for host.Stats().Engine.Quarantined == 0 {
		if _, err := host.Group(1).Propose(t.Context(), []byte("x")); err == nil {
			t.Fatal("the machine did not fail")
		}
	}
	families, err := registry.Gather()
	fatal(t, err)
	got := map[string]float64{}
	for _, f := range families {
		got[f.GetName()] = f.Metric[0].GetGauge().GetValue()
	}
	if n := got["flotilla_short_groups"]; n != 1 {
		t.Errorf("%v groups are short, want 1", n)
	}
}

func openNode(t *testing.T) *flotilla.Host {
	t.Helper()
	ca, err := pki.CreateCA("test")
	fatal(t, err)
	bundle, err := ca.IssueNode("test", 1, nil, time.Hour)
	fatal(t, err)
	credentials, err := bundle.Credentials()
	fatal(t, err)
	host, err := flotilla.Open(t.Context(), flotilla.Config{
		Dir:        t.TempDir(),
		NodeID:     1,
		Cluster:    "test",
		Bootstrap:  true,
		Groups:     2,
		Listen:     "127.0.0.1:0",
		TLS:        pki.NewSource(credentials),
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return null{} },
	})
	fatal(t, err)
	t.Cleanup(func() { fatal(t, host.Close(context.Background())) })
	<-host.Ready()
	return host
}

func fatal(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
