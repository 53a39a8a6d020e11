package server

import (
	"context"
	"fmt"
	"maps"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// peersHost is one of five nodes without groups. Its peers never report in time.
type peersHost struct {
	frontedHost
	self wire.NodeID
	// down is a node that is out of reach, if any.
	down wire.NodeID
}

func (h peersHost) fetchReports(ctx context.Context, _ []wire.NodeID, _ []string) ([]client.Report, error) {
	<-ctx.Done()
	return nil, context.Cause(ctx)
}

func (h peersHost) report() *protocol.Status {
	st := &protocol.Status{Node: h.self}
	for id := wire.NodeID(1); id <= 5; id++ {
		n := protocol.NodeStatus{ID: id, State: "up", Reached: true}
		if id == h.down {
			n.State, n.Reached = "down", false
		}
		st.Nodes = append(st.Nodes, n)
	}
	return st
}

// gaugeOver returns a function that scrapes a Server over host, and checks the series of the gauge
// that are not 0. Their keys are "CODE LEVEL".
func gaugeOver(t *testing.T, host frontedHost, find func() []protocol.Finding) (wantSeries func(map[string]int)) {
	registry := prometheus.NewPedanticRegistry()
	s := serverOver(host, Config{Registerer: registry, Findings: find})
	t.Cleanup(func() { orFatal(t, s.Close(context.Background())) })
	view := &catalog.View{Upgraded: true, Finalized: level.MinServing}
	s.view = func() *catalog.View { return view }

	return func(want map[string]int) {
		t.Helper()
		began := time.Now()
		families, err := registry.Gather()
		orFatal(t, err)
		got := map[string]int{}
		for _, family := range families {
			for _, m := range family.Metric {
				if family.GetName() == "flotilla_findings" && m.Gauge.GetValue() != 0 {
					got[m.Label[0].GetValue()+" "+m.Label[1].GetValue()] = int(m.Gauge.GetValue())
				}
			}
		}
		if took := time.Since(began); !maps.Equal(got, want) || took > countWait {
			t.Errorf("got %v after %v, want %v", got, took, want)
		}
	}
}

func loneHost() frontedHost { return keyspaceHost{frontedHost: &fakeHost{id: 1, b: newBackend(1)}} }

var lowRedundancy = protocol.Finding{Code: findings.LowRedundancy.Code, Level: protocol.LevelWarning}

func TestFrequentScrapesCountFindingsRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		wantSeries := gaugeOver(t, loneHost(), func() []protocol.Finding {
			if calls.Add(1) > 1 {
				return nil
			}
			return []protocol.Finding{lowRedundancy}
		})
		for range 30 {
			wantSeries(map[string]int{"low_redundancy warning": 1})
			time.Sleep(time.Second)
		}
		wantSeries(nil)
		time.Sleep(time.Hour)
		if calls.Load() != 2 {
			t.Errorf("counted %d times, want 2", calls.Load())
		}
		wantSeries(nil)
	})
}

func TestUnknownFindingsAddNoSeries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		found := []protocol.Finding{{Code: "own", Level: protocol.LevelFault}}
		for i := range 50 {
			word := fmt.Sprint("\xff", i)
			found = append(found, protocol.Finding{Code: word, Level: word, Text: word})
		}
		wantSeries := gaugeOver(t, loneHost(), func() []protocol.Finding { return found })
		wantSeries(map[string]int{"other warning": 50, "other fault": 1})
	})
}

func TestGaugeSaysWhenItCannotCount(t *testing.T) {
	for name, fail := range map[string]func(){
		"it hangs":  func() { time.Sleep(time.Hour) },
		"it panics": func() { panic("planted") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var failing atomic.Bool
				wantSeries := gaugeOver(t, loneHost(), func() []protocol.Finding {
					if failing.Load() {
						fail()
					}
					return []protocol.Finding{lowRedundancy}
				})
				wantSeries(map[string]int{"low_redundancy warning": 1})
				failing.Store(true)
				time.Sleep(countExpiry)
				wantSeries(map[string]int{"low_redundancy warning": 1, "not_counted warning": 1})
				failing.Store(false)
				time.Sleep(2 * time.Hour)
				wantSeries(map[string]int{"low_redundancy warning": 1})
			})
		})
	}
}

func TestOnlyThreeNodesSurveyForTheGauge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fourth := peersHost{frontedHost: loneHost(), self: 4}
		wantSeries := gaugeOver(t, fourth, func() []protocol.Finding { return []protocol.Finding{lowRedundancy} })
		wantSeries(map[string]int{"low_redundancy warning": 1})

		fourth.down = 1
		wantSeries = gaugeOver(t, fourth, nil)
		wantSeries(map[string]int{"not_counted warning": 1})
		synctest.Sleep(reportTimeout)
		wantSeries(map[string]int{"node_down fault": 1, "node_silent fault": 3})
	})
}
