package storage

import (
	"context"
	"sync"
)

// A stamp is what the store itself knows of one stored object, such as when it received it. Copying
// tools cannot set that. So the stamp tells the object that was written from any copy of it, even
// from one under the same key in the same location.

// Stamps collects the stamps of the objects that are read. It is safe for concurrent use.
type Stamps struct{ byKey sync.Map }

type stampsKey struct{}

// WatchStamps returns a context under which each download adds its object's stamp to the result.
func WatchStamps(ctx context.Context) (context.Context, *Stamps) {
	stamps := new(Stamps)
	return context.WithValue(ctx, stampsKey{}, stamps), stamps
}

// Opened is called by each download. It calls stamp only if somebody watches.
func Opened(ctx context.Context, key string, stamp func() string) {
	if stamps, watched := ctx.Value(stampsKey{}).(*Stamps); watched {
		stamps.byKey.Store(key, stamp())
	}
}

// Of returns the stamp of an object. It is empty if the object was not read, or if the store gives
// no stamps.
func (s *Stamps) Of(key string) string {
	stored, _ := s.byKey.Load(key)
	stamp, _ := stored.(string)
	return stamp
}
