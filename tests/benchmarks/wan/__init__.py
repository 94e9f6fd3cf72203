"""The product across an emulated wide-area link, beside what a user would choose instead."""
