// Logs links a member, and writes one message with the standard logger.
package main

import (
	"log"

	_ "consumer/logging"

	_ "github.com/palisade-go/palisade/coordinator/member"
)

func main() { log.Print("hello") }
