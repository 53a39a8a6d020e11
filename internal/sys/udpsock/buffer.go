package udpsock

import "errors"

// ErrSmallSendBuffer marks a warning about a socket's buffers that concerns only the send buffer.
var ErrSmallSendBuffer = errors.New("small send buffer")
