package rmbpeer;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

/**
 * A client's messages that have a key and no receipt. A cancellation by that key names them, or it
 * could miss them.
 */
final class Unconfirmed {
  private static final int NAMED_MAX = 256;
  /** How many are remembered although send has failed, because a gateway may still take them. */
  private static final int LEFT_MAX = 10_000;

  private final Map<String, Set<String>> byKey = new HashMap<>();
  private final Deque<Map.Entry<String, String>> left = new ArrayDeque<>();

  /** Remembers a message, unless its key is null. */
  synchronized void begin(String key, String ref) {
    if (key != null) {
      byKey.computeIfAbsent(key, unused -> new LinkedHashSet<>()).add(ref);
    }
  }

  /** Forgets a message whose exchange has ended, unless it is still open. */
  synchronized void end(String key, String ref, boolean isOpen) {
    if (key != null && isOpen) {
      left.add(Map.entry(key, ref));
    } else if (key != null) {
      forget(key, ref);
    }
    if (left.size() > LEFT_MAX) {
      var oldest = left.remove();
      forget(oldest.getKey(), oldest.getValue());
    }
  }

  synchronized List<String> refs(String key) {
    Set<String> refs = byKey.getOrDefault(key, Set.of());
    return refs.stream().skip(Math.max(0, refs.size() - NAMED_MAX)).toList();
  }

  private void forget(String key, String ref) {
    byKey.get(key).remove(ref);
    byKey.remove(key, Set.of());
  }
}
