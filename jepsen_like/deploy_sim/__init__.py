"""A simulator of deployments whose edits change the results of rare commands, without a version.

The replicas are the production code, on the disks and network of ``paxos.testing.stepped``. There
are three or five voters, some with witnesses or a small write quorum. An operator deploys up to
three programs in any order of nodes, rolls them back, changes the members and chooses between
results. Nodes crash between any two messages, links break, lag or reconnect, and votes get lost.
In some seeds, a crash is a power cut, which takes the vote file back to its last fsync.
Timers change the state without a command, snapshots are requested during disputes, and most leaders
use thrifty replication. Clients read and watch at every node after each step. No replay check
refuses any code, so the votes alone must keep these properties:

- No result that a command, read or watch has returned ever changes.
- Results wait while a voter is down, has just restarted, or runs other code.
- A command that was refused is never applied.
- A built-in state machine serves while users' machines are held.
- The documented steps restore service and agreement, without accepting a loss.
- Equal code is never held, and serves through every failure that the log tolerates.

Odd seeds use ``always``. Even seeds use ``deployments``, and their operator keeps to its limit:
a majority does not change its code between an unconfirmed answer and the votes on that answer.
"""
