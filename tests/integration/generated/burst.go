// Replaces the example's program: submits COUNT results at once, and prints each outcome.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"time"
)

// The arguments are COUNT TIMEOUT_S URL... This exits before the example's main function starts.
func init() {
	count, _ := strconv.Atoi(os.Args[1])
	timeout, _ := time.ParseDuration(os.Args[2] + "s")
	client, err := NewClient(os.Args[3:], "", "", timeout)
	if err != nil {
		log.Fatal(err)
	}
	var calls sync.WaitGroup
	for i := range count {
		calls.Go(func() {
			result := Result{Member: "ann", Points: 1, Key: strconv.Itoa(i), At: time.Now()}
			if _, err := client.Submit(context.Background(), "b", result); err != nil {
				fmt.Println(err)
			} else {
				fmt.Println("stored")
			}
		})
	}
	calls.Wait()
	os.Exit(0)
}
