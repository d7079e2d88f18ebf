// Package syscallfault traces a process's file system calls, injects errors into
// them and simulates power loss.
//
// A Tracer writes the calls under one directory to a journal and can make them
// fail. Applying the journal to an Image yields the files that a power loss could
// have left at any point.
//
// The Tracer uses seccomp user notifications, which need Linux 5.19 but no
// privileges. No file system is substituted, so Dragonboat and the standard
// library run as they do in production. One goroutine executes and records all
// traced calls, so the journal has them in execution order.
//
// # Durability model
//
//   - File data becomes durable at fsync or fdatasync of that file, but not at
//     close or sync_file_range.
//   - A directory entry becomes durable at fsync of its directory. A synced file
//     can still be lost if any entry on its path is not durable.
//   - A rename within a directory is atomic. Image rejects other renames.
//   - After a failed sync, the pending changes stay readable but never become
//     durable. This is how Linux treats pages that it failed to write back.
//
// Survival selects which of the changes that are not durable survive.
//
// # Limitations
//
// The package does not model corruption of synced sectors, memory-mapped files,
// file locks or metadata reads such as stat. A vectored write to a traced file
// kills the process.
package syscallfault
