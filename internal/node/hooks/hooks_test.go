//go:build integration

package hooks

import (
	"context"
	"testing"

	"flotilla/catalog/steward"
	"flotilla/raft/wire"
)

// released has the methods that version 0.3 looks for in Config.EtcdFiles, and counts their calls.
// Never add one.
type released struct {
	steward.EtcdFiles
	calls int
}

func (r *released) Identify(wire.ClusterID) { r.calls++ }
func (r *released) Scrub(func(int) error) (_ int64, _ int, _ error) {
	r.calls++
	return
}

func (r *released) AdmitKeyspace(context.Context) error {
	r.calls++
	return nil
}

func (r *released) AdmitReplica(int64) error {
	r.calls++
	return nil
}

func (r *released) ShortOfRoom() map[wire.GroupID]int64 {
	r.calls++
	return nil
}

func (r *released) FullNodes() []wire.NodeID {
	r.calls++
	return nil
}

func (r *released) Room() (_ int64, _ map[wire.GroupID]int64, _ error) {
	r.calls++
	return
}

func (r *released) LogNeededAfter(wire.GroupID) (_ wire.Index, _ bool) {
	r.calls++
	return
}

func TestEveryReleasedMethodIsFound(t *testing.T) {
	r := &released{}
	s := Resolve(r, func() (int64, error) { return 0, nil })
	for name, call := range map[string]func(){
		"Identify":       func() { s.Identify(wire.ClusterID{}) },
		"Scrub":          func() { _, _, _ = s.Scrub(nil) },
		"AdmitKeyspace":  func() { _ = s.AdmitKeyspace(t.Context()) },
		"AdmitReplica":   func() { _ = s.AdmitReplica(1) },
		"ShortOfRoom":    func() { s.ShortOfRoom() },
		"FullNodes":      func() { s.FullNodes() },
		"Room":           func() { _, _, _ = s.Room() },
		"LogNeededAfter": func() { s.LogNeededAfter(1) },
	} {
		r.calls = 0
		call()
		if r.calls != 1 {
			t.Errorf("%s reached the program's value %d times", name, r.calls)
		}
	}
}
