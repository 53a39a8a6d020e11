package pipeline

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

var oldLeader, newLeader = Leader{Node: 1, Term: 4}, Leader{Node: 2, Term: 5}

// send sends m to a leader if its turn has come, and reports whether it has.
func (m *Member) send(to Leader) bool {
	hasTurn, _ := m.TakeTurn(to)
	m.PassTurn()
	return hasTurn
}

func TestMembersTakeTurns(t *testing.T) {
	var p Pipelines
	first, second, third, elsewhere := p.Join(1), p.Join(1), p.Join(1), p.Join(2)
	if second.send(oldLeader) || !elsewhere.send(oldLeader) {
		t.Fatal("only the first command of each group may be sent")
	}

	second.Leave()
	if hasTurn, _ := first.TakeTurn(oldLeader); !hasTurn || third.send(oldLeader) {
		t.Fatal("the third command may be sent before the first is queued")
	}
	first.PassTurn()
	if len(third.wake) == 0 || !third.send(oldLeader) || third.Place().After != first.Place().Number {
		t.Fatalf("the third command has the place %+v, and the first %+v", third.Place(), first.Place())
	}

	first.Leave()
	if third.Place().After != 0 || first.Place() != (Place{}) {
		t.Errorf("after the first has left, the places are %+v and %+v", first.Place(), third.Place())
	}
	third.Leave()
	elsewhere.Leave()
	if len(p.byGroup) != 0 {
		t.Errorf("%d pipelines are left", len(p.byGroup))
	}
}

func TestSecondTriesKeepTheirOrder(t *testing.T) {
	var p Pipelines
	first, second, third := p.Join(1), p.Join(1), p.Join(1)
	first.send(oldLeader)
	second.send(oldLeader)
	if third.send(newLeader) {
		t.Fatal("a command goes to the new leader while older ones are undecided")
	}
	if first.send(newLeader) {
		t.Fatal("a second try begins while a newer command may still be applied")
	}
	if second.KeepsTurn(oldLeader) || second.send(newLeader) || len(first.wake) == 0 {
		t.Fatal("the second command goes before the first, or does not wake it")
	}
	if !first.send(newLeader) || !second.send(newLeader) || !third.send(newLeader) {
		t.Fatal("the commands are not sent again")
	}
	if !second.KeepsTurn(newLeader) || second.KeepsTurn(oldLeader) {
		t.Error("a command keeps its turn only for the same leader")
	}
}

func TestOvertakenCommandIsNotSentAgain(t *testing.T) {
	var p Pipelines
	first, second := p.Join(1), p.Join(1)
	first.send(oldLeader)
	second.send(oldLeader)
	second.NoteApplied()
	second.Leave()
	if _, err := first.TakeTurn(newLeader); !errors.Is(err, ErrOvertaken) {
		t.Errorf("got %v", err)
	}
}

// Whatever members do, those under way stay in order, and the pipeline never blocks for ever.
func TestRandomTurns(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		var p Pipelines
		var members []*Member
		leader := oldLeader
		for range 200 {
			if len(members) == 0 || random.IntN(4) == 0 {
				members = append(members, p.Join(1))
			}
			at := random.IntN(len(members))
			switch random.IntN(10) {
			case 0:
				leader.Term++
			case 1, 2:
				members[at].Leave()
				members = slices.Delete(members, at, at+1)
			default:
				members[at].send(leader)
			}
			underWay := slices.DeleteFunc(slices.Clone(members), func(m *Member) bool { return !m.isUnderWay() })
			for i := 1; i < len(underWay); i++ {
				if a, b := underWay[i-1], underWay[i]; a.leader != b.leader || a.number >= b.number {
					t.Fatalf("seed %d: %+v is under way before %+v", seed, a, b)
				}
			}
		}
		for _, m := range slices.Backward(members) {
			m.send(newLeader)
		}
		for _, m := range members {
			if !m.isUnderWay() && !m.send(newLeader) {
				t.Fatalf("seed %d: a command does not get its turn", seed)
			}
		}
	}
}

// enter admits a command as a leader does, and calls queue while it is admitted.
func enter(s *Sequencer, place Place, queue func()) (err error) {
	gate := s.TryEnter(1, place)
	if gate == nil {
		gate, err = s.Enter(context.Background(), 1, place, time.Second)
	}
	if err == nil {
		queue()
		gate.Exit()
	}
	return err
}

func TestShuffledCommandsAreAdmittedInOrder(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			const commands = 50
			const lost = 20
			random := rand.New(rand.NewPCG(seed, 0))
			var s Sequencer
			var admitted []uint64
			var all sync.WaitGroup
			for number := uint64(1); number <= commands; number++ {
				travel := time.Duration(random.IntN(100)) * time.Millisecond
				validation := time.Duration(random.IntN(5)) * time.Millisecond
				if number == lost {
					continue
				}
				all.Go(func() {
					time.Sleep(travel)
					err := enter(&s, Place{Run: 7, Number: number, After: number - 1}, func() {
						time.Sleep(validation)
						admitted = append(admitted, number)
					})
					if err != nil {
						t.Errorf("seed %d, command %d: %v", seed, number, err)
					}
				})
			}
			all.Wait()
			if len(admitted) != commands-1 || !slices.IsSorted(admitted) {
				t.Errorf("seed %d: admitted %v", seed, admitted)
			}

			err := enter(&s, Place{Run: 7, Number: lost, After: lost - 1}, func() {})
			if !errors.Is(err, ErrOvertaken) {
				t.Errorf("the late command got %v", err)
			}
			if err := enter(&s, Place{Run: 7, Number: commands}, func() {}); err != nil {
				t.Errorf("the second try of the last command got %v", err)
			}
			if err := enter(&s, Place{Run: 8, Number: 1}, func() {}); err != nil {
				t.Errorf("the first command of another process got %v", err)
			}
		})
	}
}
