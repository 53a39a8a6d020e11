package runtimeutil

import (
	"runtime"
	"testing"
)

func TestOverlappingRecordingsLeaveTheRateAsItWas(t *testing.T) {
	defer runtime.SetMutexProfileFraction(runtime.SetMutexProfileFraction(-1))
	for own, during := range map[int]int{0: mutexFraction, 3: 3} {
		runtime.SetMutexProfileFraction(own)
		first, second := SampleMutexes(), SampleMutexes()
		first()
		if got := runtime.SetMutexProfileFraction(-1); got != during {
			t.Errorf("with one recording left the fraction is %d, want %d", got, during)
		}
		second()
		if got := runtime.SetMutexProfileFraction(-1); got != own {
			t.Errorf("afterwards the fraction is %d, want %d", got, own)
		}
	}
}
