package mvccwire

import (
	"slices"
	"testing"
)

func TestTimeIsTheLastFieldAndNoPartOfAValue(t *testing.T) {
	put := func(value []byte) []byte {
		return Request(OpPut, AppendBytes(AppendBytes(nil, 1, []byte("k")), 2, value))
	}
	for name, c := range map[string]struct {
		command []byte
		want    int64
	}{
		"none":                 {put([]byte("v")), 0},
		"one":                  {AppendTime(put([]byte("v")), 7), 7},
		"of an empty message":  {AppendTime(Request(OpLeaseRenew, nil), 7), 7},
		"of two leaders":       {AppendTime(AppendTime(put([]byte("v")), 7), 8), 8},
		"a value like a field": {put(AppendTime(nil, 7)), 0},
	} {
		if got, found := ReadTime(c.command); got != c.want || found != (c.want != 0) {
			t.Errorf("%s: got %d, %v; want %d", name, got, found, c.want)
		}
	}

	var numbers []int
	for f := (Fields{Rest: AppendTime(put(nil), 7)[1:]}); f.Next(); {
		numbers = append(numbers, f.Number)
	}
	if !slices.Equal(numbers, []int{1, 2}) {
		t.Errorf("a machine sees the fields %v", numbers)
	}
}
