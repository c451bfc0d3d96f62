"""The visits of this hospital's patients, and the treatments that follow from them."""
