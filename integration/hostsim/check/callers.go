package check

import "fmt"

// Callers checks that every request is answered exactly once, even if the engine stops.
type Callers struct {
	// waiting maps the key of each unanswered request to a function that describes the request.
	waiting map[*int]func() string
}

// Requested records a request, and returns a key to pass to Answered or Died. The key is a pointer:
// its address identifies the request, and the int counts the request's answers. The function in the
// parameter what describes the request in an error message.
func (c *Callers) Requested(what func() string) *int {
	key := new(int)
	set(&c.waiting, key, what)
	return key
}

// Answered records an answer to the request with this key. It fails if the request was answered
// before, or if its process has died.
func (c *Callers) Answered(key *int) error {
	_, waits := c.waiting[key]
	delete(c.waiting, key)
	*key++
	if *key > 1 || !waits {
		return fmt.Errorf("a caller is answered %d times, or after its process died", *key)
	}
	return nil
}

// Died forgets a request whose process has died.
func (c *Callers) Died(key *int) { delete(c.waiting, key) }

// CheckAllAnswered checks, at the end of a run, that no request is waiting.
func (c *Callers) CheckAllAnswered() error {
	for _, what := range c.waiting {
		return fmt.Errorf("%d callers were never answered, one of them: %s", len(c.waiting), what())
	}
	return nil
}
