// Command pause keeps the namespaces of a pod alive until the pod stops.
package main

import (
	"context"
	"os/signal"
	"syscall"
)

func main() {
	stopped, release := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer release()
	<-stopped.Done()
}
