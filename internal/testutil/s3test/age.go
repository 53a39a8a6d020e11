package s3test

import "flotilla/internal/testutil/s3age"

// Aged is the Fault of a real bucket: it takes time, and lists the history of many days.
func Aged(a s3age.Age) Fault { return a.Serve }
