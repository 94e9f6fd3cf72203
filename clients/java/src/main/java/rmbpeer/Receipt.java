package rmbpeer;

/** Confirms that the gateway has stored the durable message with the id {@code uid}. */
public record Receipt(String uid, String stage) {}
