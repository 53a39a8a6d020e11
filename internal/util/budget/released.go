package budget

// These are the earlier names of some methods. Programs reach them through keyspaces.Tenant.Memory
// and Config.KeyspaceMemory, so their released names must stay.

// Hold is Reservation.
func (a *Account) Hold() *Reservation { return a.Reservation() }

// HoldFor is ReservationFor.
func (a *Account) HoldFor(p Purpose) *Reservation { return a.ReservationFor(p) }

// Most is MaxReservation.
func (a *Account) Most() int64 { return a.MaxReservation() }

// Ample is Uncontended.
func (a *Account) Ample() bool { return a.Uncontended() }

// Crowds is StarvesOthers.
func (a *Account) Crowds() bool { return a.StarvesOthers() }

// TrySpare is TryTakeOptional.
func (r *Reservation) TrySpare(n int64) bool { return r.TryTakeOptional(n) }
