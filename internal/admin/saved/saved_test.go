package saved

import "testing"

func TestNewer(t *testing.T) {
	for name, c := range map[string]struct{ newer, older Position }{
		"a longer log":                       {Position{12, 2, 5}, Position{10, 2, 10}},
		"a later term, against a longer log": {Position{10, 3, 10}, Position{90, 2, 5}},
		"no term, but committed as far":      {Position{12, 2, 10}, Position{10, 0, 10}},
		"no term, against an uncertain end":  {Position{10, 0, 10}, Position{90, 2, 5}},
		"no term, against a shorter log":     {Position{10, 0, 10}, Position{8, 2, 8}},
	} {
		if !c.newer.Newer(c.older) || c.older.Newer(c.newer) || c.newer.Newer(c.newer) {
			t.Errorf("%s: %v is not newer than %v alone", name, c.newer, c.older)
		}
	}
}
