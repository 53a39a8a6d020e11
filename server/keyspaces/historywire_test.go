package keyspaces

import (
	"bytes"
	"reflect"
	"testing"

	"flotilla/mvcc/watch"
)

const storedHistory = "\x08\x05\x10\x02\x18\x09" + "\x22\x05\x0a\x01k\x18\x04" + "\x2a\x05\x0a\x01k\x18\x05" +
	"\x32\x05\x0a\x01k\x18\x04"

func TestStoredHistoryMessagesAreRead(t *testing.T) {
	put, key := []byte("\x0a\x01k\x18\x04"), []byte("k")
	want := history{revision: 9, From: 4, Through: 5, Compacted: 2, Events: []watch.Event{
		{Key: key, Revision: 4, KV: put},
		{Key: key, Revision: 5, Deleted: true, KV: []byte("\x0a\x01k\x18\x05"), Prev: put},
	}}
	got, err := decodeHistory(4, []byte(storedHistory))
	if err != nil || !reflect.DeepEqual(got, want) || string(got.encode()) != storedHistory {
		t.Errorf("got %+v, %v", got, err)
	}
	if _, err := decodeHistory(5, []byte(storedHistory)); err == nil {
		t.Error("an event before the batch is accepted")
	}
	if got, err := decodeHistoryRequest([]byte("\x08\x07\x10\x04\x18\x01\x20\x01")); err != nil ||
		!reflect.DeepEqual(got, historyRequest{group: 7, from: 4, wait: true, noPrev: true}) {
		t.Errorf("got %+v, %v", got, err)
	}
}

func FuzzHistory(f *testing.F) {
	f.Add([]byte(storedHistory))
	f.Add([]byte(encodeRanges([]watch.Range{{Key: "a", End: "b", From: 5}, {Key: "c"}}, 0)))
	f.Fuzz(func(t *testing.T, b []byte) {
		if ranges, err := decodeRanges(string(b)); err == nil {
			var sent []watch.Range
			for _, r := range ranges {
				sent = append(sent, watch.Range(r))
			}
			again, err := decodeRanges(encodeRanges(sent, 0))
			if err != nil || !reflect.DeepEqual(again, ranges) {
				t.Errorf("%+v became %+v, %v", ranges, again, err)
			}
		}

		if q, err := decodeHistoryRequest(b); err == nil {
			if again, err := decodeHistoryRequest(q.encode()); err != nil || !reflect.DeepEqual(again, q) {
				t.Errorf("%+v became %+v, %v", q, again, err)
			}
		}
		if h, err := decodeHistory(1, b); err == nil {
			again, err := decodeHistory(1, h.encode())
			if err != nil || !bytes.Equal(again.encode(), h.encode()) {
				t.Errorf("%+v became %+v, %v", h, again, err)
			}
		}
	})
}
