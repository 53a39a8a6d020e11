// Package udpsock is a UDP socket that avoids needless wake-ups of threads. On a lightly used node
// such wake-ups cost more than the datagrams.
//
// On Linux a *net.UDPConn causes two kinds of them:
//
//   - Go's poller asks to be told when a socket can be written to, and Linux says so after each
//     datagram that has left.
//   - The first ordinary system call of an idle process wakes the runtime's monitor thread, in case
//     that call blocks. The monitor then polls every 20 µs until the process is idle again.
//
// So this socket sits in an epoll instance of its own, which asks only for input, and Go's poller
// watches that instance. Its reads and writes cannot block, and are made without telling the
// runtime. Other systems keep the socket of package net.
package udpsock
