package crowd

import "testing"

func TestGather(t *testing.T) {
	for _, tc := range []struct{ answered, growsTo, looks int }{{1, 9, 0}, {2, 0, 2}, {2, 3, 4}, {2, 1000, maxYields + 1}} {
		var c Crowd
		c.Expect(tc.answered)
		looks := 0
		for range 2 { // the second finds nobody expected
			c.Gather(func() int { looks++; return min(looks, tc.growsTo) })
		}
		if looks != tc.looks {
			t.Errorf("%+v: looked %d times", tc, looks)
		}
	}
}
