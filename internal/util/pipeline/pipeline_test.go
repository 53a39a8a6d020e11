package pipeline

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

func (m *Member) mayBeSent() bool {
	select {
	case <-m.turn:
		return true
	default:
		return false
	}
}

func TestMembersTakeTurns(t *testing.T) {
	var p Pipelines
	first, second, third, elsewhere := p.Join(1), p.Join(1), p.Join(1), p.Join(2)
	if !first.mayBeSent() || second.mayBeSent() || !elsewhere.mayBeSent() {
		t.Fatal("only the first command of each group may be sent")
	}

	second.PassTurn() // it has none to pass
	second.Leave()
	if third.mayBeSent() {
		t.Fatal("the third command may be sent before the first")
	}
	first.PassTurn()
	if !third.mayBeSent() || third.Place().After != first.Place().Number {
		t.Fatalf("the third command has the place %+v, and the first %+v", third.Place(), first.Place())
	}

	first.Leave()
	if third.Place().After != 0 || first.Place() != (Place{}) {
		t.Errorf("after the first has left, the places are %+v and %+v", first.Place(), third.Place())
	}
	fourth := p.Join(1)
	third.Leave()
	if !fourth.mayBeSent() {
		t.Error("a command that has left keeps its turn")
	}
	fourth.Leave()
	elsewhere.Leave()
	if len(p.newest) != 0 {
		t.Errorf("%d pipelines are left", len(p.newest))
	}
}

func TestNewLeaderWaitsForNoCommandOfAnEarlierTerm(t *testing.T) {
	var p Pipelines
	first, second, third := p.Join(1), p.Join(1), p.Join(1)
	first.SendInTerm(4)
	second.SendInTerm(5)
	third.SendInTerm(5)
	if second.Place().After != 0 || third.Place().After != second.Place().Number {
		t.Errorf("in the new term, the places are %+v and %+v", second.Place(), third.Place())
	}
	first.SendInTerm(5)
	if first.Place() != (Place{}) {
		t.Errorf("a command that is sent to its second leader keeps the place %+v", first.Place())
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
		testenv.Bubble(t, func(t *testing.T) {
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
