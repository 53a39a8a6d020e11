package kv

import (
	"cmp"
	"math"
	"strings"

	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// A query is an encoded array of commandVersion, one of these operations, and the operation's
// arguments. A client builds it with one of the Append functions, Machine.Query answers it, and the
// client reads the answer with the matching Decode function. The numbers are part of the wire
// format, and never change.
const (
	queryGet  = kvwire.QueryGet
	queryScan = 2
	// The number 3 is retired.
)

// Scan asks for a page of the keys that start with Prefix, in order.
type Scan struct {
	Prefix []byte
	// After is the last key of the previous page, or empty for the first page. The page begins with
	// the next key.
	After []byte
	// Limit is the largest number of items in the page. 0 and anything above MaxPageItems mean
	// MaxPageItems.
	Limit int
}

// Page is a page of a scan.
type Page struct {
	Items []Item
	// More says that there may be further keys after the last item.
	More bool
}

// AppendGet appends a query for one key.
func AppendGet(dst, key []byte) []byte {
	return kvwire.AppendGet(dst, key)
}

// AppendScan appends a query for a page.
func AppendScan(dst []byte, s Scan) []byte {
	dst = appendHead(wire.AppendArray(dst, 5), queryScan)
	dst = wire.AppendBytes(wire.AppendBytes(dst, s.Prefix), s.After)
	return wire.AppendUint(dst, uint64(max(s.Limit, 0)))
}

// Query implements multiraft.StateMachine. Errors are *wire.Error of CodeBadRequest.
func (m *Machine) Query(request []byte) ([]byte, error) {
	var r wire.Reader
	r.Reset(request)
	// A query is an array of the version, the operation and up to three arguments.
	n := r.ArrayLen(5)
	if version := r.Uint(); r.Err() == nil && version != commandVersion {
		r.Fail("query version", wire.ErrInvalid)
	}

	switch op := r.UintMax(math.MaxUint8); {
	case op == queryGet && n == 3:
		key := r.Bytes()
		if r.Done() == nil {
			return m.get(key), nil
		}
	case op == queryScan && n == 5:
		s := Scan{Prefix: r.Bytes(), After: r.Bytes(), Limit: int(min(r.Uint(), MaxPageItems))}
		if r.Done() == nil {
			return m.scan(s), nil
		}
	}

	r.Fail("query", wire.ErrInvalid) // keeps r's earlier error, if it has one
	return nil, &wire.Error{
		Code:   wire.CodeBadRequest,
		Detail: "query not understood",
		Cause:  r.Err(),
	}
}

// get returns the answer to a query for key, which is the array [status, revision, value].
func (m *Machine) get(key []byte) []byte {
	it, ok := m.tree.Get(string(key))
	status := StatusNotFound
	if ok {
		status = StatusOK
	}
	dst := make([]byte, 0, len(it.value)+itemOverhead)
	dst = wire.AppendUint(wire.AppendArray(dst, 3), uint64(status))
	dst = wire.AppendUint(dst, uint64(it.revision))
	return appendText(dst, it.value)
}

// scan returns the answer to s. It is an array of the flag Page.More, followed by the key, the
// value and the revision of each item.
func (m *Machine) scan(s Scan) []byte {
	limit := cmp.Or(s.Limit, MaxPageItems)
	prefix := string(s.Prefix)
	from := prefix
	if len(s.After) > 0 {
		from = max(prefix, string(s.After)+"\x00") // the least key after After
	}

	var body []byte
	count, more := 0, false
	m.tree.Ascend(from, func(key string, it item) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		// Stop if the page has reached its number of items, or if this item would make it too
		// large. The first item is always included, however large it is.
		if count == limit || (count > 0 && len(body)+len(key)+len(it.value)+itemOverhead > MaxPageBytes) {
			more = true
			return false
		}
		body = appendText(appendText(body, key), it.value)
		body = wire.AppendUint(body, uint64(it.revision))
		count++
		return true
	})
	dst := make([]byte, 0, len(body)+8)
	dst = wire.AppendBool(wire.AppendArray(dst, 1+3*count), more)
	return append(dst, body...)
}

// appendText appends s, encoded as a byte string. The conversion to []byte makes no copy, because
// the compiler sees that nothing writes to the slice.
func appendText(dst []byte, s string) []byte { return wire.AppendBytes(dst, []byte(s)) }

// DecodeValue decodes the answer to a query from AppendGet. The item's Value points into b, and its
// Key is not set. ok is false if the key does not exist. Errors are *wire.DecodeError.
func DecodeValue(b []byte) (it Item, ok bool, err error) {
	return kvwire.DecodeValue(b)
}

// DecodePage reads the answer to a scan; keys and values alias b. Errors are *wire.DecodeError.
func DecodePage(b []byte) (Page, error) {
	var r wire.Reader
	r.Reset(b)
	n := r.ArrayLen(1 + 3*MaxPageItems)
	p := Page{More: r.Bool()}
	// The array has the flag More, and then three values for each item.
	if r.Err() == nil && n%3 != 1 {
		r.Fail("page", wire.ErrInvalid)
	}
	if n > 1 {
		p.Items = make([]Item, 0, n/3)
	}

	for range n / 3 {
		p.Items = append(p.Items, Item{
			Key:      r.Bytes(),
			Value:    r.Bytes(),
			Revision: Revision(r.Uint()),
		})
	}
	if err := r.Done(); err != nil {
		return Page{}, err
	}
	return p, nil
}
