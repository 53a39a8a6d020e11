package link

import "flotilla/internal/sys/crashpoint"

// AfterStep has f called after each step of a switch's pause. No switch may be under way.
func (m *Manager) AfterStep(f func(crashpoint.Point)) { m.afterStep = f }
