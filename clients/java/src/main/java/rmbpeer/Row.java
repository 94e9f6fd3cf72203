package rmbpeer;

import java.time.Instant;

/**
 * The state of a one-way message at one site. A text that does not apply is empty.
 *
 * @param site its name, or else its twin id
 * @param state "waiting", "scheduled", "delivered", "failed", "handled" or "cancelled"
 * @param since when it got into that state, or null if that is not known
 * @param why the reason, for people
 * @param work "not run", "failed" or "may be done", if it has failed or is
 *     cancelled
 * @param key its idempotency key
 * @param uid the message id
 * @param command its command
 * @param due the time for which it is scheduled, or null
 */
public record Row(
    String site, String state, Instant since, String why, String work, String key, String uid,
    String command, Instant due) {}
