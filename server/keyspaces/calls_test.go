package keyspaces

import (
	"reflect"
	"testing"
)

// These are the bytes that 0.2 sends and expects.
func TestCallsKeepTheirBytes(t *testing.T) {
	for stored, want := range map[string]any{
		"\x94\x01\xcf\x80\x00\x00\x00\x00\x00\x00\x00\xce\x00\x01\x00\x00\x02": &madeExport{1, 1 << 63, 1 << 16, 2},
		"\x92\x07\xcd\x01\x2c":                         &pieceRequest{7, 300},
		"\x92\x07\xcf\xff\xff\xff\xff\xff\xff\xff\xfe": &leaseRequest{7, -2},
	} {
		got := reflect.New(reflect.TypeOf(want).Elem()).Interface()
		if err := callCodec.Unmarshal([]byte(stored), got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("% x is read as %+v, %v", stored, got, err)
		}
		if got := callCodec.Marshal(want); string(got) != stored {
			t.Errorf("%+v is written as % x", want, got)
		}
	}
}
