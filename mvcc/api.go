package mvcc

import (
	"errors"
	"log/slog"

	"flotilla"
	"flotilla/mvcc/mvccwire"
)

// TicksPerSecond is how often Store.Tick expects to be called.
const TicksPerSecond = 10

// Options tune a Store. The zero value serves.
type Options struct {
	Logger  *slog.Logger
	Damaged func(flotilla.GroupID, error)
	NoSync  bool
}
type (
	Store   struct{}
	Machine struct{ flotilla.Durable }
	Traits  struct{ ReadOnly, Serializable bool }
)

func Open(dir string, o Options) (*Store, error) { return &Store{}, nil }
func (s *Store) Machine(flotilla.GroupID) (flotilla.StateMachine, error) {
	return nil, errors.ErrUnsupported
}
func (s *Store) Lookup(flotilla.GroupID) *Machine { return nil }
func (s *Store) Groups() []flotilla.GroupID       { return nil }
func (s *Store) Tick()                            {}
func (s *Store) Close() error                     { return nil }
func (s *Store) Abandon()                         {}
func (s *Store) Observe(Observer)                 {}
func (m *Machine) Summary() mvccwire.Summary      { return mvccwire.Summary{} }
func (m *Machine) Changes(from int64, maxBytes int, withPrev bool) (Changes, error) {
	return Changes{}, errors.ErrUnsupported
}
func (m *Machine) Leases() ([]Lease, error)               { return nil, errors.ErrUnsupported }
func (m *Machine) QueryConcurrent([]byte) ([]byte, error) { return nil, errors.ErrUnsupported }
func (m *Machine) Flush() error                           { return nil }
func (m *Machine) Close() error                           { return nil }
func Vet(command []byte) error                            { return nil }
func Check(request []byte, maxTxnOps int) (Traits, error) { return Traits{}, nil }
func StreamRange(message []byte, ask func(query []byte) ([]byte, error), send func(chunk mvccwire.Answer, last bool) error) error {
	return errors.ErrUnsupported
}
