//! Runs a template whose operators follow our rules for values.
//!
//! The engine has no hook for operators: it orders every text after every number, and slices a missing value. So each
//! operator's instruction is replaced by a jump to a trampoline, which passes the operands through a filter, runs the
//! instruction, and jumps back.

use minijinja::machinery::{
    CodeGenerator, Instruction, Instructions, Token, eval, make_string_output, parse, tokenize,
};
use minijinja::value::{Object, Rest, Value};
use minijinja::{AutoEscape, Environment, Error, State};

use super::values::{OperandUse, invalid, number};

/// The filter of the trampolines.
const PREPARE: &str = "(operands)";
/// The number that keeps a filter out of the engine's cache.
const UNCACHED: u8 = u8::MAX;

impl Object for OperandUse {}

pub(super) fn render(
    mut environment: Environment<'_>,
    name: &str,
    source: &str,
    variables: Value,
) -> Result<String, Error> {
    environment.add_filter(PREPARE, prepare);

    let source = without_constant_texts(&environment, &with_marked_numerals(&environment, source)?)?;
    let mut generator = CodeGenerator::new(name, &source);
    generator.compile_stmt(&parse(&source, name, environment.syntax().clone())?);
    let (mut instructions, blocks) = generator.finish();
    add_trampolines(&mut instructions);

    let mut text = String::new();
    eval(&environment, &instructions, variables, &blocks, &mut make_string_output(&mut text), AutoEscape::None)?;
    Ok(text)
}

/// Marks the quoted numbers beside `+` and `*`, so that `keys.seconds + "000"` joins texts.
fn with_marked_numerals(environment: &Environment<'_>, source: &str) -> Result<String, Error> {
    let tokens = tokenize(source, false, environment.syntax().clone()).collect::<Result<Vec<_>, _>>()?;

    let mut source = source.to_owned();
    for window in tokens.windows(3).rev() {
        if let [(before, _), (Token::Str(text), span), (after, _)] = window
            && number(&Value::from(*text)).is_some()
            && [before, after].iter().any(|token| matches!(token, Token::Plus | Token::Mul))
            && !matches!(after, Token::BracketOpen | Token::Dot | Token::Str(_) | Token::String(_))
        {
            source.insert_str(span.end_offset as usize, "|safe ");
        }
    }
    Ok(source)
}

/// Appends `[:]` to the texts beside a comparison, and puts `""[:] ~` behind each `~`. The compiler would else work out
/// `"9" > 10` and `"a" ~ true` by its own rules.
fn without_constant_texts(environment: &Environment<'_>, source: &str) -> Result<String, Error> {
    let mut tokens = tokenize(source, false, environment.syntax().clone()).collect::<Result<Vec<_>, _>>()?;
    tokens.retain(|(token, _)| !matches!(token, Token::ParenOpen | Token::ParenClose));
    let is_text = |token: &Token<'_>| matches!(token, Token::Str(_) | Token::String(_));
    let compares = |token: &Token<'_>| {
        matches!(
            token,
            Token::Eq | Token::Ne | Token::Lt | Token::Lte | Token::Gt | Token::Gte | Token::Ident("in" | "not")
        )
    };

    let mut source = source.to_owned();
    for window in tokens.windows(3).rev() {
        if let [(before, _), (token, span), (after, _)] = window
            && is_text(token)
            && !is_text(after)
            && (compares(before) || compares(after))
        {
            source.insert_str(span.end_offset as usize, "[:]");
        } else if let [_, (Token::Tilde, span), _] = window {
            source.insert_str(span.end_offset as usize, r#"""[:] ~"#);
        }
    }
    Ok(source)
}

fn add_trampolines(instructions: &mut Instructions<'_>) {
    // The template ends with a jump past the trampolines.
    let end = instructions.add(Instruction::Jump(u32::MAX));

    for at in 0..end {
        let operator = instructions.get(at).expect("it is before the end").clone();
        let Some((kind, operands)) = operand_use(&operator) else { continue };
        let trampoline = [
            Instruction::LoadConst(Value::from_object(kind)),
            Instruction::ApplyFilter(PREPARE, Some(operands + 1), UNCACHED),
            Instruction::UnpackList(operands.into()),
            operator,
        ];

        let line = instructions.get_line(at).and_then(|line| line.try_into().ok()).unwrap_or_default();
        let length = trampoline.len() as u32;
        for instruction in trampoline {
            instructions.add_with_line(instruction, line);
        }
        let start = instructions.add_with_line(Instruction::Jump(at + 1), line) - length;
        *instructions.get_mut(at).expect("it is before the end") = Instruction::Jump(start);
    }
}

/// Returns the use and the number of an instruction's operands, if they need our rules.
fn operand_use(instruction: &Instruction<'_>) -> Option<(OperandUse, u16)> {
    let kind = match instruction {
        Instruction::Slice => return Some((OperandUse::Part, 4)),
        Instruction::Eq | Instruction::Ne => OperandUse::Equality,
        Instruction::Lt | Instruction::Lte | Instruction::Gt | Instruction::Gte => OperandUse::Order,
        Instruction::In => OperandUse::Membership,
        Instruction::Add => OperandUse::Sum,
        Instruction::Mul => OperandUse::Product,
        Instruction::StringConcat => OperandUse::Concatenation,
        // This is a link of a chain such as `1 < n < 9`. The engine does not export the type of its operator.
        Instruction::CompareAndPreserve(operator) => match format!("{operator:?}").as_str() {
            "Eq" | "Ne" => OperandUse::Equality,
            "In" | "NotIn" => OperandUse::Membership,
            _ => OperandUse::Order,
        },
        _ => return None,
    };
    Some((kind, 2))
}

/// Takes operands and then their use. Returns the operands last to first, as `UnpackList` needs them.
fn prepare(state: &mut State<'_, '_>, Rest(mut operands): Rest<Value>) -> Result<Value, Error> {
    let kind = operands
        .pop()
        .and_then(|kind| kind.downcast_object::<OperandUse>())
        .ok_or_else(|| invalid("only operators use this filter"))?;
    Ok(kind.prepare(state, operands)?.into_iter().rev().collect())
}
