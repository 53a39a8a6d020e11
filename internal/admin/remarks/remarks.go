// Package remarks carries what an operation has to say beside its success, up through functions
// that return only an error. The signatures of those are released, so the remarks travel in the
// context.
package remarks

import (
	"context"
	"strings"
	"sync"
)

// List has the remarks of one operation. Its methods are safe for concurrent use.
type List struct {
	mu    sync.Mutex
	lines []string
}

type key struct{}

// Collect returns a context whose remarks go into the returned List.
func Collect(ctx context.Context) (context.Context, *List) {
	list := &List{}
	return context.WithValue(ctx, key{}, list), list
}

// Add makes a remark. It does nothing if text is empty, or if no caller collects remarks.
func Add(ctx context.Context, text string) {
	list, collected := ctx.Value(key{}).(*List)
	if !collected || text == "" {
		return
	}
	list.mu.Lock()
	defer list.mu.Unlock()
	list.lines = append(list.lines, text)
}

// String returns the remarks, one on each line.
func (l *List) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.lines, "\n")
}
