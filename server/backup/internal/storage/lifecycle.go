package storage

import (
	"context"
	"errors"
	"time"
)

// ErrArchived says that an object is listed, but cannot be read until somebody asks the server to
// restore it, which takes hours.
var ErrArchived = errors.New("it is archived: restore it in the bucket first, as with `aws s3api restore-object`")

// Class is the storage class of an object.
type Class string

// These are Amazon's classes with archived objects. Other servers may use the names for objects
// that can be read, and other names for objects that cannot.
const (
	Glacier     Class = "GLACIER"
	DeepArchive Class = "DEEP_ARCHIVE"
	// Tiering archives the objects that were not read for a while, if the bucket is set up so. A
	// listing does not show which these are.
	Tiering Class = "INTELLIGENT_TIERING"
)

// minTieringAge is how long an object of the class Tiering is readable at least.
const minTieringAge = 90 * 24 * time.Hour

// mayBeArchived reports whether only a read can tell if an object of that class and age is
// readable.
func (c Class) mayBeArchived(age time.Duration) bool {
	switch c {
	case "", "STANDARD", "REDUCED_REDUNDANCY", "STANDARD_IA", "ONEZONE_IA", "GLACIER_IR", "EXPRESS_ONEZONE":
		return false
	case Tiering:
		return age >= minTieringAge
	}
	return true
}

type watcherKey struct{}

// WatchListings returns a context under which each listing calls found with the objects that may be
// archived, before it yields them.
func WatchListings(ctx context.Context, found func(key string, class Class)) context.Context {
	return context.WithValue(ctx, watcherKey{}, found)
}

// Listed is called by a listing for each of its objects.
func Listed(ctx context.Context, key string, class Class, modified time.Time) {
	if !class.mayBeArchived(time.Since(modified)) {
		return
	}
	if found, watched := ctx.Value(watcherKey{}).(func(string, Class)); watched {
		found(key, class)
	}
}

// Rule is a lifecycle rule that takes current objects away.
type Rule struct {
	ID string
	// Archives says that the rule archives the objects. Otherwise it expires them.
	Archives bool
}

// RuleReader is a bucket that can have lifecycle rules.
type RuleReader interface {
	// HarmfulRules returns the rules that expire or archive current objects below a folder.
	HarmfulRules(ctx context.Context, folder string) ([]Rule, error)
}
